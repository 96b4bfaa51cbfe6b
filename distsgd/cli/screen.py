"""What `distsgd join` says about the machines: that they have met, how they differ, and what each has done."""

from collections.abc import Iterator, Mapping

from distsgd.cli.terminal import duration, mapping, number, table
from distsgd.core.files import Row

TOTALS = "steps", "training_s", "wait_s"


def added_up(before: Row, report: Row) -> Row:
    """Add the totals of one start of the command to those of its earlier starts, unless a new training has begun."""
    own = mapping(report.get("totals"))
    if not own or not own["steps"]:
        return before
    earlier = before if before.get("training") == report["training"] else {}
    totals = {key: earlier.get(key, 0) + own[key] for key in TOTALS}
    return own | totals | {"training": report["training"], "has_lacked": own["has_lacked"] or earlier.get("has_lacked")}


def have_met(records: Mapping[int, Row], step: int) -> str:
    if len(records) == 1:
        return f"this machine trains alone, from step {step:,}"
    names = ", ".join(f"{rank} ({record.get('machine', '?')})" for rank, record in records.items())
    return f"{len(records)} machines have met, and train from step {step:,}: {names}"


def differences(own: Row, rank: int, other: Row) -> str:
    """Return a warning if another machine's script or versions differ from this one's, or else ""."""
    ours = mapping(own.get("program"))
    theirs = mapping(other.get("program"))
    keys = [key for key in ours if theirs.get(key, ours[key]) != ours[key]]
    found = "; ".join(f"its {key} is {theirs[key]}, and here it is {ours[key]}" for key in keys)
    return found and f"MACHINE {rank} DIFFERS from this one: {found}. They train together, so check that this is meant"


def summary(own: Row, records: Mapping[int, Row]) -> Iterator[str]:
    """Yield the lines that close a run. `own` is this machine's record."""
    totals = own["totals"]
    length = f" of {own['total']:,}" if own.get("total") else ""
    verb = "has finished" if own["state"] == "finished" else "is"
    yield f"the training {verb} at step {own.get('step') or 0:,}{length}, after {duration(totals['training_s'])} here"
    worked = {rank: mapping(each.get("totals")) for rank, each in records.items()}
    worked = {rank: each for rank, each in worked.items() if each.get("training") == totals["training"]}
    in_all = sum(number(each.get("steps")) or 0 for each in worked.values())
    rows: list[list[object]] = [["machine", "name", "steps", "share", "waiting"]]
    for rank, each in sorted(worked.items()):
        steps, seconds, wait_s = (number(each.get(key)) or 0 for key in TOTALS)
        waiting = f"{min(1, wait_s / seconds):.0%}" if seconds else "-"
        rows.append([rank, records[rank].get("machine"), f"{steps:,.0f}", f"{steps / (in_all or 1):.0%}", waiting])
    yield from (f"  {line}" for line in table(rows).splitlines())
    if totals["has_lacked"]:
        yield f"A MACHINE WAS MISSING for a part of the training{_missing_data(totals['data_share'])}"


def _missing_data(share: float | None) -> str:
    if share is None:
        return ", and so was its data"
    return f", so the model has seen only about {int(100 * share)} % of the planned data" if share < 1 else ""
