"""Reads what a cluster file from `experiments calibrate` says about one machine."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from distsgd.core.conf.options import options_of
from distsgd.core.conf.yaml_files import read_yaml
from distsgd.runner.request.request import Request
from distsgd.runner.request.typed import key_of, refusal


class Machine(NamedTuple):
    seconds: float | None = None  # per gradient
    gpus: int | None = None


def by_name(words: Sequence[str]) -> list[str]:
    """Turn `cluster=FOLDER/cluster/NAME.yaml` into `cluster=NAME --config-dir=FOLDER`."""
    named = []
    for word in words:
        file = Path(word.partition("=")[2])
        is_file = key_of(word) == "cluster" and file.is_file()
        if is_file and file.parent.name == "cluster":
            named += [f"cluster={file.stem}", f"--config-dir={file.parents[1]}"]
        elif is_file and file.stem not in options_of("cluster", Request.of(words).option_folders()):
            remedy = f"move it, and write cluster=calibrated/cluster/{file.stem}.yaml"
            raise refusal(word, "the file must be in a folder named cluster", remedy)
        else:
            named.append(word)
    return named


def adds_only_clusters(word: str) -> bool:
    """Return whether this is a `--config-dir` that a real run does not need. Other machines may lack the folder."""
    return any([each.name for each in folder.glob("[!.]*")] == ["cluster"] for folder in Request.of([word]).folders)


def machine_of(words: Sequence[str]) -> Machine:
    """Return what the user's cluster file sets itself. The time that it might inherit is not the user's."""
    words = by_name(words)
    names = [word.partition("=")[2] for word in words if key_of(word) == "cluster"]
    files = (
        folder / "cluster" / f"{name}.yaml" for name in names[-1:] for folder in Request.of(words).option_folders()
    )
    content = (read_yaml(file)[0] or {}) if (file := next(filter(Path.is_file, files), None)) else {}
    seconds = compute.get("seconds") if isinstance(compute := content.get("compute"), dict) else None
    if not isinstance(seconds, int | float) or {"cluster.compute.seconds", "cost.seconds_per_gradient"} & {
        *map(key_of, words)
    }:
        return Machine()
    return Machine(seconds, content.get("gpus_per_node"))


def with_gpus(words: Sequence[str]) -> list[str]:
    """Add the measured machines' number of GPUs, unless the user has typed one."""
    gpus = None if "gpus_per_node" in map(key_of, words) else machine_of(words).gpus
    return [*words, f"gpus_per_node={gpus}"] if gpus else [*words]
