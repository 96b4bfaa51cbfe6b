"""What a run is made from beside its settings: a user's own code and data, each told by a fingerprint.

A resolved configuration has, where there is something to say, `code` (of all modules of one's own that it names, and of
those that they import), `data_fingerprint`, and `data`, the name by which people know these. The two fingerprints
belong to the run's identity. This project's own code and data have none, nor have installed packages.
"""

from __future__ import annotations

import ast
import codecs
import contextlib
import hashlib
import importlib.util
import os
import sys
from collections.abc import Iterator
from functools import lru_cache
from importlib import metadata
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Any

from distsgd.runner import corrections, names
from distsgd.runner.build import locate, targets
from distsgd.runner.config import select
from distsgd.runner.data import load as load_dataset
from distsgd.runner.errors import RunFailedError
from distsgd.runner.identity import (
    GROUPS,
    PROVENANCE,
    UNKNOWN,
    VIRTUAL_GROUPS,
    WITHOUT_TRAINING,
    content,
    flat,
    following_from_steps,
)
from distsgd.runner.runs import checkpoints, configured
from distsgd.runner.runs.folder import RunFolder, group_folders, run_folder
from distsgd.runner.runs.permissions import exists
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from distsgd.runner.data.dataset import Dataset

OURS = {
    "algorithms": "adpsgd allreduce async_local_sgd blocks bmuf choco compression decoupled_momentum diloco downpour "
    "dpsgd eager_diloco easgd error_reset fragments gossip gossip_pga gradient_tracking grouping_sgd hier_avg "
    "local_sgd lsgd noloco pace qsr quasi_global sasgd sgp slowmo sparta stepwise streaming_diloco switch "
    "topologies topology worker",
    "models": "cifar layers resnet small transformer",
    "runner": "*",
}
"""This project's packages, and their modules; others in the same folders have been added by the user."""
INSTALLED = {"site-packages", "dist-packages"}
LIBRARIES = {"torch", "torchvision", "torchaudio", "torchgen", "functorch", "triton", "numpy", "scipy", "PIL"}
"""Never the user's code, even when they are imported from the source tree in which they were built."""


def enter(config: Config, dataset: Dataset | None) -> None:
    """Write what a resolved configuration's run is made from into it.

    Of a run that was made before this was noted, it is unknown: it is found as it is, unless rerun=true.
    """
    if code := of_code(config):
        config["code"] = code
    if dataset is not None and (told := _of_data(config, dataset)):
        config["data"], config["data_fingerprint"] = told
    if corrected := _corrections(dataset):
        config["corrections"] = list(dict.fromkeys([*config.get("corrections", []), *corrected]))
    noted = {key: UNKNOWN for key in ("code", "data_fingerprint") if config.get(key)}
    if noted and not config.rerun and not exists(run_folder(config)):
        before = Config(config | noted)
        if _is_taken_up(run_folder(before), config):
            config.update(noted)


def _corrections(dataset: Dataset | None) -> list[str]:
    return [name for name in corrections.OF_DATA if name in getattr(dataset, "corrections", ())]


def _is_taken_up(folder: Path, config: Config) -> bool:
    """Whether there is such a run, finished or to be gone on with, of data from the same place."""
    if not os.access(folder, os.X_OK) or (
        RunFolder(folder).status() != "finished"
        and not checkpoints.newest(folder)
        and not RunFolder(folder).job_file.exists()
    ):
        return False
    try:
        root = select(configured.part(RunFolder(folder).config_file, "dataset"), "dataset.root")
    except ValueError:
        return True
    places = [str(Path(each).expanduser().absolute()) for each in (root, config.dataset.get("root")) if each]
    return len(places) == 0 or places == [places[0]] * 2


def predates_sampling(config: Config) -> bool:
    """Whether the same settings have made a run before evaluations took a sample of the held-out text."""
    name = run_folder(config).name.partition("-")[0]
    for folder in (path for group in group_folders(config) for path in group.glob(f"{name}-*")):
        with contextlib.suppress(ValueError):
            if (
                _is_taken_up(folder, config)
                and "evaluated_samples" not in configured.whole(RunFolder(folder).config_file)["dataset"]
            ):
                return True
    return False


def is_unknown(config: Config) -> bool:
    """Whether it is a run from before what it is made from was noted."""
    return UNKNOWN in (config.get("code"), config.get("data_fingerprint"))


def succeeds(folder: Path, config: Config) -> str:
    """Why a run that begins is not one that the same settings have made before; "" where there is none, or no reason.

    Args:
        folder: of the run.
    """
    config = Config.of(config)
    if not any(config.get(key) for key in PROVENANCE):
        return ""
    beside = [path for group in group_folders(config) for path in group.glob("[!.]*")]
    kin = [path for path in beside if _differs_in_provenance(path, folder, config) and RunFolder(path).status()]
    for earlier in sorted(kin, key=lambda path: path.stat().st_mtime, reverse=True):
        try:
            its = configured.whole(RunFolder(earlier).config_file)
        except ValueError:
            continue
        settled = {*its.get("corrections", [])}
        if its.get("data") not in (None, config.get("data")):
            settled |= corrections.OF_DATA.keys()
        if missing := [each for each in config.get("corrections", []) if each not in settled]:
            return f"made again, because {corrections.wrong(missing)}; the earlier run is kept in {earlier}"
        if its.get("data") == config.get("data"):
            known = its.get("code") == config.get("code")
            what = "data have" if known else "code has"
            return f"your {what} changed since {earlier}, which is kept"
    return ""


def _differs_in_provenance(other: Path, folder: Path, config: Config) -> bool:
    """Whether the run in `other` has the settings of the run in `folder`, but other code, data or corrections."""
    (its_settings, *its_origin), (settings, *origin) = other.name.split("-"), folder.name.split("-")
    if its_origin == origin:
        return False
    derived = following_from_steps(config)  # epochs, which change with the size of the data
    if its_settings == settings or not derived:
        return its_settings == settings
    try:
        file = RunFolder(other).config_file
        return _stored_settings(file, file.stat().st_mtime_ns) == _settings(config)
    except (OSError, ValueError, LookupError, TypeError, AttributeError):  # not a configuration
        return False


@lru_cache(maxsize=10_000)
def _stored_settings(file: Path, changed_ns: int) -> dict[str, Any]:
    return _settings(configured.whole(file))


def _settings(config: Config) -> dict[str, Any]:
    """The settings that were chosen rather than derived, and the name of the data."""
    ignored = dict.fromkeys((*following_from_steps(config), *PROVENANCE))
    return dict(flat(content(config))) | ignored | {"data": config.get("data")}


def check(config: Config) -> None:
    """Check in a process of the run, which may begin long after it was asked for.

    Raises:
        RunFailedError: the code is another than the run's folder says.
    """
    config = Config.of(config)
    if config.get("code", UNKNOWN) == UNKNOWN or of_code(config) == config.code:
        return
    if missing := [target for target in _outside_targets(config) if not any(map(_source, _with_parents(target)))]:
        raise RunFailedError(
            f"your code ({_modules(missing)}) is neither in {Path.cwd()} nor on PYTHONPATH; put it back, or add its "
            "folder to PYTHONPATH"
        )
    modules = _modules(_own_targets(config) or _outside_targets(config))
    raise RunFailedError(
        f"your code ({modules}, or what it imports) has changed since this run was asked for; type the command "
        "again for a run with the code as it is"
    )


def _modules(named: list[str]) -> str:
    return ", ".join(sorted({target.rpartition(".")[0] for target in named}))


def check_data(config: Config, dataset: Dataset) -> None:
    """Check that a data set is still the one that the run was configured with.

    Raises:
        RunFailedError: the data have been edited, or a correction has changed how they are read.
    """
    name = config.get("data") or config.choices["dataset"]
    if new := [each for each in _corrections(dataset) if each not in config.get("corrections", [])]:
        raise RunFailedError(
            f"this run cannot continue: it is from a version of distsgd that read {name} differently "
            f"({corrections.wrong(new)}); type the run-experiment command again for a corrected run"
        )
    expected = config.get("data_fingerprint", UNKNOWN)
    if expected == UNKNOWN:
        return
    found = _of_data(config, dataset)
    if found is not None and found[1] == expected:
        return
    if found == _of_data(config, load_dataset(config.dataset)):  # unseeded random data differ at every load
        raise RunFailedError(
            f"your data ({name}) have changed since this run was asked for; restore them to continue it, or type the "
            "run-experiment command again for a new run on the data as they are"
        )


def load_checked(config: Config, rank: int = 0) -> Dataset:
    """Load the data in a process of a run, which may have waited in a queue or a sweep. Rank 0 calls `check_data`."""
    dataset = load_dataset(config.dataset)
    if rank == 0 and hasattr(dataset, "fingerprint"):
        check_data(config, dataset)
    elif rank == 0 and config.launcher.on_slurm:  # this takes a second copy: drawing batches may change a user's class
        check_data(config, load_dataset(config.dataset))
    return dataset


@contextlib.contextmanager
def code_from(folder: Path) -> Iterator[None]:
    """Work in a folder and import the user's code from it, as `run-experiment` does when it is typed there.

    The code is unloaded afterwards, because another folder may have modules of the same names.
    """
    path, loaded = [*sys.path], {*sys.modules}
    sys.path.append(str(folder))
    try:
        with contextlib.chdir(folder):
            yield
    finally:
        for name in [name for name in sys.modules.keys() - loaded if _is_own(name) or name in names.ROOMS]:
            del sys.modules[name]
        sys.path[:] = path
        _of_files.cache_clear()  # its paths may be relative


def import_code(config: Config) -> None:
    """Import the user's code that a run names: the snapshot for a SLURM job copies what has been imported."""
    own = {*_own_targets(config)}
    for group, node in config.items():
        for target in own.intersection(targets(node)):
            locate(target, group)


def of_code(config: Config) -> str | None:
    """The fingerprint of the modules of one's own that a configuration names, and of those that they import.

    The imports are read, nothing is run. Ends of lines and byte-order marks do not count.
    """
    config = Config.of(config)
    found: dict[str, str] = {}
    waiting = [name for target in _own_targets(config) for name in _with_parents(target)]
    while waiting:
        name = waiting.pop()
        if name not in found and (path := _source(name)) is not None:
            status = path.stat()
            found[name], imports = _read(name, path, status.st_mtime_ns, status.st_size)
            waiting += [each for each in map(names.full, imports) if each not in found and _is_own(each)]
    told = "\n".join(f"{names.short(name)} {digest}" for name, digest in sorted(found.items()))
    return hashlib.sha256(told.encode()).hexdigest()[:6] if found else None


def _own_targets(config: Config) -> list[str]:
    """The `_target_`s that have an effect, and are neither installed nor this project's."""
    return [target for target in _outside_targets(config) if _is_users(target)]


def _outside_targets(config: Config) -> list[str]:
    """The `_target_`s that have an effect, and are not this project's."""
    groups = (*GROUPS, *VIRTUAL_GROUPS) if config.launcher.has_cluster else GROUPS
    idle = WITHOUT_TRAINING if config.timing_only else ()
    every = {target for group in groups if group not in idle for target in targets(config.get(group))}
    return [target for target in every if not _is_ours(target.rpartition(".")[0])]


def _is_ours(name: str) -> bool:
    """Whether a module, or what is in it, came with this project."""
    place, _, rest = names.full(name).partition(".")
    package, _, inside = rest.partition(".")
    if place != names.PACKAGE or package in ("", "errors"):
        return place == names.PACKAGE
    known = OURS.get(package, "").split()
    return bool(known) and (not inside or known == ["*"] or inside.partition(".")[0] in known)


def _is_users(name: str) -> bool:
    """Whether a module, or what is in it, is neither Python's nor installed."""
    top, *inside = name.split(".")
    if top in sys.stdlib_module_names or top in LIBRARIES:
        return False
    spec = (_find(f"{top}.{inside[0]}") if top in names.ROOMS and inside else None) or _find(top)
    places = (spec.submodule_search_locations or [spec.origin or ""]) if spec else []
    return any(place and not _is_installed(Path(place)) for place in places)


def _is_installed(place: Path) -> bool:
    return not INSTALLED.isdisjoint(place.parts) or place.name in _installed_in(place.parent)


@lru_cache(maxsize=100)
def _installed_in(folder: Path) -> set[str]:
    """The packages and modules that an installer has copied into a folder: `pip install --target`, a module system.

    An editable install copies nothing, so the user's project stays theirs. So do the files they add to this project.
    """
    records = (each.read_text("RECORD") or "" for each in metadata.distributions(path=[str(folder)]))
    found = {line.partition(",")[0].partition("/")[0] for record in records for line in record.splitlines()}
    return found - {names.PACKAGE}


def _is_own(name: str) -> bool:
    """Whether it is the user's, who may have put it into one of this project's packages."""
    return not _is_ours(name) and _is_users(name)


def _with_parents(name: str) -> Iterator[str]:
    """`a.b.c`, `a.b` and `a`, all of which are run when the first is imported; of this project not the package."""
    while name and name != names.PACKAGE and names.short(name) not in OURS:
        yield name
        name = name.rpartition(".")[0]


def _find(name: str) -> ModuleSpec | None:
    """Where a module is; neither it nor what it lies in is imported."""
    parent, _, last = name.rpartition(".")
    if name.partition(".")[0] in names.ROOMS:
        return names.FINDER.find_spec(name)
    if not parent:
        try:
            return importlib.util.find_spec(name)
        except ValueError:  # one that was made and not found
            return None
    outer = _find(parent)
    inside = outer and outer.submodule_search_locations
    # Given the full name of a folder without __init__.py, Python would look for its parent in sys.modules.
    return PathFinder.find_spec(last, list(inside)) if inside else None


def _source(name: str) -> Path | None:
    """The file of a module; None where there is none such, or it is a folder without one."""
    spec = _find(name)
    return Path(spec.origin) if spec is not None and spec.has_location and spec.origin else None


@lru_cache(maxsize=1000)
def _read(name: str, path: Path, changed_ns: int, size: int) -> tuple[str, tuple[str, ...]]:
    """A module's digest, and all names that it may import. Once for the cells of a sweep."""
    text = path.read_bytes()
    if path.suffix != ".py":
        return hashlib.sha256(text).hexdigest(), ()
    text = text.removeprefix(codecs.BOM_UTF8).replace(b"\r\n", b"\n").replace(b"\r", b"\n")
    package = name if path.name == "__init__.py" else name.rpartition(".")[0]
    try:
        nodes = [*ast.walk(ast.parse(text))]
    except (SyntaxError, ValueError):  # it may be there and never be imported
        nodes = []
    imports: dict[str, None] = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            above = package.split(".")[: len(package.split(".")) - node.level + 1] if node.level else []
            module = ".".join([*above, *filter(None, [node.module])])
            names = [f"{module}.{alias.name}" for alias in node.names]
        else:
            continue
        imports |= dict.fromkeys(each for full in names for each in _with_parents(full))
    return hashlib.sha256(text).hexdigest(), tuple(imports)


def _of_data(config: Config, dataset: Dataset) -> tuple[str, str] | None:
    """The name and the fingerprint of data that are the user's, with the files that other code of theirs is given."""
    from distsgd.runner.data.fingerprint import of_content

    named = tuple(path for path in _paths(config.dataset) if path.exists())
    results_dir = Path(config.get("results_dir", "results")).absolute()
    tell = getattr(dataset, "fingerprint", None)  # which a class of the user's own need not have
    fingerprint = tell() if tell is not None else _of_a_look(dataset, _of_files(named, results_dir))
    own = {*_own_targets(config)}
    groups = [
        config[group] for group in GROUPS if group != "dataset" and not own.isdisjoint(targets(config.get(group)))
    ]
    if given := tuple(path for group in groups for path in _paths(group) if path.is_file()):
        fingerprint = of_content(fingerprint, _of_files(given))
    if fingerprint is None:
        return None
    pattern = "/".join(Path(str(config.dataset.get("root") or "")).parts[-2:])  # of several files
    others = pattern or str(config.choices["dataset"])
    return next((path.resolve().name for path in (*named, *given)), others), fingerprint[:6]


def _paths(node: dict[str, Any]) -> list[Path]:
    """What may be paths among the settings of a group."""
    lists = [value if isinstance(value, list) else [value] for _, value in flat(node)]
    return [Path(value).expanduser() for each in lists for value in each if isinstance(value, str) and value]


def _of_a_look(dataset: Dataset, files: str | None) -> str:
    """A fingerprint of all labels, some training images, the first test images, and the files that settings name."""
    from distsgd.runner.data.fingerprint import of_content, of_tensors
    from distsgd.runner.data.sampling import GlobalBatches
    from distsgd.runner.randomness import kept_generators, seed_generators

    labels = dataset.train_labels
    with kept_generators():
        seed_generators(0, "a look at data")
        batches = dataset.batches(GlobalBatches(labels, 0, 1, min(500, len(labels))), 0, 0)
        seen = of_tensors(labels, *batches(0), *next(iter(dataset.test_batches(500))))
        batches.close()
    return of_content(seen, files)


@lru_cache(maxsize=4)
def _of_files(places: tuple[Path, ...], results_dir: Path | None = None) -> str | None:
    """A fingerprint of these files and all in these folders, but for results: names, sizes, and some of the content."""
    from distsgd.runner.data.fingerprint import MOST_BYTES, of_content, of_files

    found = [(number, place, path) for number, place in enumerate(places) for path in [place, *place.rglob("[!.]*")]]
    files = {
        f"{number} {path.relative_to(place)}": path
        for number, place, path in sorted(found)
        if path.is_file() and "__pycache__" not in path.parts and results_dir not in path.absolute().parents
    }
    return of_content(*files, of_files([*files.values()], MOST_BYTES // len(files))) if files else None
