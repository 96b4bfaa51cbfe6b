"""Writes the findings as Markdown."""

from programs.comparison import Finding

LEGEND = """\
Under `join`, one of two machines was killed once. Its steps before and after that follow the other machine's steps.
"samples" counts the different samples. Random numbers, weights and tensors are compared between the two machines."""
SPLIT_LEGEND = """\
One of two machines was killed once. Its steps before and after that follow the other machine's steps. Final weights and
tensors are compared between the two machines. The difference from the run alone is relative to the weights' change.
"printed and logged" compares the first machine's losses and scores with those alone. If the program draws random
numbers, they need only have the same size. Otherwise distsgd must name partial values, or say why it is not exact."""


def is_right(findings: dict[str, Finding]) -> bool:
    return all(each.is_right for each in findings.values())


def verdict(findings: dict[str, Finding]) -> str:
    if not is_right(findings):
        return "**wrong**"
    return "right" if all(each.helps for each in findings.values()) else "no help, truly explained"


def report(setup: str, results: dict[str, dict[str, Finding]], versions: dict[str, str]) -> str:
    columns = [*dict.fromkeys(column for findings in results.values() for column in findings)]
    rows = [
        [f"`{name}`", verdict(findings), *(_cell(findings.get(each)) for each in columns)]
        for name, findings in results.items()
    ]
    parts = [setup, _table(["program", "verdict", *columns], rows)]
    legends = {"steps with join": LEGEND, "steps with start": SPLIT_LEGEND}
    parts.append(next((legends[each] for each in columns if each in legends), "Nothing ran under `join`."))
    parts.append(_table(["program", "versions"], [[f"`{name}`", text] for name, text in versions.items()]))
    return "\n\n".join(parts) + "\n"


def _cell(finding: Finding | None) -> str:
    if finding is None:
        return ""
    return finding.text if finding.is_right else f"**{finding.text}**"


def _table(header: list[str], rows: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [header, ["---"] * len(header), *rows])
