"""A split has one shard per worker, and methods differ in what a worker is. So they may get different shards."""

import contextlib
from collections.abc import Iterable, Sequence

from distsgd.runner.errors import ConfigError
from distsgd.runner.runs import configured
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.order import grouped, shorten
from distsgd.runner.settings.identity import chosen, ledger
from distsgd.runner.settings.schema import Config

_MACHINES = ("sampling", "nodes", "gpus_per_node")


def refuse_unequal(configs: Iterable[Config]) -> None:
    """Refuse a command whose methods would split the data differently on the same machines."""
    rows = (
        {group: chosen(config, group) for group in ("algorithm", "sampling")}
        | {"nodes": config.nodes, "gpus_per_node": config.gpus_per_node, "workers": config.workers}
        for config in configs
        if not config.timing_only and _is_split(config.sampling.get("_target_"), config.split_fingerprint)
    )
    for (sampling, *_), alike in grouped(rows, _MACHINES).items():
        if len({frozenset(row["workers"] for row in own) for own in grouped(alike, ["algorithm"]).values()}) > 1:
            methods = {
                n: sorted({row["algorithm"] for row in own}) for (n,), own in grouped(alike, ["workers"]).items()
            }
            counts = " and ".join(f"{count} for {shorten(names)}" for count, names in methods.items())
            problem = f"makes one shard per worker, so the methods would get different data (shards: {counts})"
            remedy = "add algorithm.worker=node for one shard per node, or algorithm.worker=gpu for one per process"
            raise ConfigError("sampling", sampling, problem, remedy)


def with_shards(rows: Sequence[Row]) -> list[Row]:
    """Add the setting `shards`, if runs on the same machines have split their data differently."""
    groups = grouped(rows, _MACHINES).items()
    unequal = {key[0] for key, own in groups if len({row.get("workers") for row in own}) > 1 and _has_split(own[0])}

    def shards(row: Row) -> str:
        kind = "one per node" if row.get("workers") == row.get("nodes") else "one per process"
        return kind if row.get("sampling") in unequal else ""

    return [row | {"shards": shards(row)} for row in rows] if unequal else [*rows]


def _has_split(row: Row) -> bool:
    target = ledger().get(f"sampling/{row.get('sampling')}", {}).get("_target_")
    with contextlib.suppress(ValueError, LookupError, TypeError):  # the option may be the user's
        target = target or configured.part(RunFolder(row["run"].folder).config_file, "sampling")["sampling"]["_target_"]
    return _is_split(target, row.get("split_fingerprint"))


def _is_split(target: object, fingerprint: object) -> bool:
    """Only a user's split has a fingerprint. Any other sampling gives each process its data, whatever a worker is."""
    return bool(fingerprint) or "runner.data.splits." in str(target)
