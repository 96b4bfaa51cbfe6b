"""A study is the set of runs behind one table or figure of a paper.

`conf/experiment/<paper>/<study>.yaml` lists command lines for each scale. The settings that they share are an ordinary
preset, `conf/experiment/<paper>/<scale>.yaml`. So `experiment=sgp/scaling scale=virtual` expands to several lines
`-m experiment=sgp/virtual ...`, and all studies of a paper share their runs in results/runs/<paper>/<scale>.
"""

import hashlib
import itertools
import re
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from distsgd.core.conf.build import nearest
from distsgd.core.conf.yaml_files import IN_A_FOLDER, find_yaml, read_yaml
from distsgd.core.text import read_text
from distsgd.runner.config import conf_dir
from distsgd.runner.configuration.typed import own_folders
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.identity import is_outside
from distsgd.runner.studies.file_format import SCALES as SCALES
from distsgd.runner.studies.file_format import check_format, file_error

RATES = ("optimizer.reference_lr", "optimizer.lr")  # the keys that a study may tune
BATCHED = "problem.batched=true"  # it only makes a simulation quicker
MAX_SUFFIX = 150  # characters; a file name can have 255


@dataclass(frozen=True)
class Study:
    """A study named <paper>/<study>. `file_format.FORMAT` explains the fields."""

    name: str
    title: str
    source: str
    lines: dict[str, list[str]]
    common: dict[str, str] = field(default_factory=dict)
    notes: list[str | dict[str, str]] = field(default_factory=list)
    of: str = "{scale}"
    by: list[str] = field(default_factory=lambda: ["algorithm"])
    table: dict[str, Any] = field(default_factory=dict)
    target: float | dict[str, float] | None = None
    figures: list[dict[str, Any]] = field(default_factory=list)

    @property
    def paper(self) -> str:
        return self.name.partition("/")[0]

    @property
    def in_paper(self) -> bool:
        return not self.source.startswith("not in the paper")

    @property
    def stem(self) -> str:
        """The prefix of its output files."""
        return self.name.replace("/", "-")

    def preset(self, scale: str) -> str:
        """Return the preset of its runs, which is also their folder below results/runs."""
        return f"{self.paper}/{self.of.format(scale=scale)}"

    def notes_at(self, scale: str) -> list[str]:
        return [note for each in self.notes if (note := each if isinstance(each, str) else each.get(scale))]

    def whole_lines(self, scale: str) -> list[list[str]]:
        """Return its command lines as lists of arguments, including those that `common` adds."""
        return [shlex.split(f"{line} {self.common.get(scale, '')}") for line in self.lines[scale]]

    def commands(self, scale: str, typed: Sequence[str] = ()) -> list[list[str]]:
        """Return one command line per line and method, with its tuned learning rate and the `typed` overrides."""
        known = tuned(self.paper)
        rates = known.get(self.of.format(scale=scale)) or known.get(scale) or {}  # a preset may have its own
        rate_key = known.get("key", RATES[0])
        typed_keys, commands = {*map(_key, typed)}, dict[tuple[str, ...], list[str]]()
        for line in self.whole_lines(scale):
            needs_rate = not ("problem=none" in line or rate_key in typed_keys or {*RATES} & {*map(_key, line)})
            for method in _values("algorithm", line)[0].split(","):
                words = [f"algorithm={method}", *(word for word in line if _key(word) != "algorithm")]
                changed = [*(word for word in words if _key(word) not in typed_keys), *typed]
                if needs_rate and (rate := _rate(changed, rates) or _rate(words, rates)):
                    changed.append(f"{rate_key}={rate:g}")
                same = tuple(word for word in changed if word != BATCHED)  # a typed size may merge two lines
                if same not in commands or {*typed} & {*words}:
                    commands[same] = ["-m", f"experiment={self.preset(scale)}", *changed]
        return [*commands.values()]


def names() -> list[str]:
    """Return the names of all studies."""
    root = conf_dir() / "experiment"
    files = (str(path.relative_to(root).with_suffix("")) for path in root.glob(f"*/{IN_A_FOLDER}"))
    return sorted(filter(is_study, files))


def of_paper(paper: str) -> list[Study]:
    return [load(name) for name in names() if name.startswith(f"{paper}/")]


def load(name: str) -> Study:
    """Read and check a study."""
    if not is_study(name):
        require(path_of(name).is_file(), "experiment", name, "there is no such study", nearest(name, names()))
        raise ConfigError("experiment", name, "is a preset, not a study", "run it with a separate command")
    check_format(name, content := read(name))
    lines = {scale: [*_combinations(content.pop(scale))] for scale in SCALES if scale in content}
    study = Study(name=name, lines=lines, **content)
    for scale in lines:
        try:
            wrong = [line for line in study.whole_lines(scale) if len(_values("algorithm", line)) != 1]
        except ValueError as error:
            raise file_error(name, f"{scale}: a line cannot be read ({error})", "check its quotes") from error
        if wrong:
            raise file_error(name, f"{' '.join(wrong[0])}: must have exactly one algorithm=")
    return study


def tuned(paper: str) -> dict[str, Any]:
    """Return the learning rates that scripts/choose_rates.py has chosen, by preset. The entry `key` is one of RATES."""
    return read(f"{paper}/tuned") if path_of(f"{paper}/tuned").exists() else {}


def asked(arguments: list[str]) -> list[tuple[Study, str]]:
    """Return the studies that a command line asks for, each with its scale. Most command lines ask for none."""
    typed, scales = _values("experiment", arguments) or [""], _values("scale", arguments)
    require(len(typed) == 1, "experiment", typed[-1], "is typed twice", "for several, write experiment=ONE,OTHER")
    wanted, scale = _chosen("experiment", typed[0], names), scales[-1] if scales else "virtual"
    own = [name for name in wanted if _is_own_preset(name, arguments)]
    others = [name for name in wanted if name not in own]
    if not any(map(is_study, others)):
        for name in others:
            _refuse_misspelt_study(name, arguments)
        if scales:
            raise ConfigError("scale", scale, "needs a study, experiment=<paper>/<study>", nearest("", names()))
        return []
    require(not own, "experiment", ",".join(own), "is your preset, not a study", "run it with a separate command")
    studies = [load(name) for name in wanted]
    for study in studies:
        require(scale in study.lines, "scale", scale, f"{study.name} has no such scale", nearest(scale, study.lines))
        if not path_of(study.preset(scale)).is_file():
            raise file_error(study.preset(scale), "is missing", f"{study.name} needs this preset at scale={scale}")
    return [(study, scale) for study in studies]


def _is_own_preset(name: str, arguments: list[str]) -> bool:
    """Return whether the user has a preset of this name. It wins over a study, and is no misspelling of one."""
    folders = [folder for folder in own_folders(arguments, check=False) if folder.resolve() != conf_dir()]
    path = next(filter(Path.is_file, (find_yaml(folder / "experiment", name) for folder in folders)), None)
    if path is None or not _holds_study(path):
        return path is not None
    if is_study(name) and read_text(path) != read_text(path_of(name)):
        text = f"warning: {path} is not read, because studies must be in the checkout's conf/experiment"
        print(text, file=sys.stderr)
    return False


def _refuse_misspelt_study(name: str, arguments: list[str]) -> None:
    """Refuse a name that resembles a study. Any other name may be a user's preset."""
    if path_of(name).is_file():
        if name.endswith("/tuned"):
            raise ConfigError("experiment", name, "holds learning rates and is not a preset", nearest(name, names()))
        return
    known = names()
    if meant := [each for each in known if each.partition("/")[2].lower() == name.lower()]:
        raise ConfigError("experiment", name, "does not name the paper", f"write {' or '.join(meant)}")
    papers = {each.partition("/")[0] for each in known}
    if name.partition("/")[0] in papers or get_close_matches(name.lower(), known, cutoff=0.8):
        has_folder = any(word.startswith(("--config-dir", "-cd")) for word in arguments)
        where = "; put studies in the checkout's conf/experiment; --config-dir is not searched" if has_folder else ""
        raise ConfigError("experiment", name, "there is no such study", nearest(name, known) + where)


def expand(study: Study, scale: str, arguments: list[str]) -> list[list[str]]:
    """Return the lines of a study. A typed `algorithm=` selects lines; other typed settings go into every line."""
    rest = [word for word in arguments if _key(word) not in ("experiment", "scale", "algorithm", "-m", "--multirun")]
    overrides = [word for word in rest if "=" in word and not word.startswith("-")]
    flags = [word for word in rest if word not in overrides]
    commands = study.commands(scale, overrides)
    for value in _values("algorithm", arguments):
        known = sorted({_values("algorithm", command)[0] for command in commands})
        for name in (methods := _chosen("algorithm", value, known.copy)):
            problem = f"{study.name} has no run of {name} at scale={scale}"
            require(name in known, "algorithm", value, problem, nearest(name, known))
        commands = [command for command in commands if _values("algorithm", command)[0] in methods]
    return [[*command, *flags] for command in commands]


def narrowing(arguments: list[str]) -> str:
    """Return a suffix for file names, made of the typed settings that change or select a study's runs.

    >>> narrowing(["experiment=sgp/accuracy", "scale=laptop", "nodes=4", "seed=0,1", "results_dir=x"])
    '-nodes=4-seed=0,1'
    """
    words = {word for word in arguments if "=" in word and _key(word) not in ("experiment", "scale")}
    typed = "".join(f"-{word}" for word in sorted(words) if not (word.startswith("-") or is_outside(_key(word))))
    name = re.sub(r"[^\w.,=+-]+", "_", typed)[:MAX_SUFFIX]
    return name if name == typed else f"{name}-{hashlib.sha256(typed.encode()).hexdigest()[:6]}"


def is_study(name: str) -> bool:
    """Return whether the file exists and has a title or a source, which presets do not have."""
    return _holds_study(path_of(name))


def _holds_study(path: Path) -> bool:
    return path.is_file() and re.search("^(title|source):", read_text(path), re.M) is not None


def path_of(name: str) -> Path:
    """Return the path of a study or preset, which need not exist."""
    path = conf_dir() / "experiment" / f"{name}.yaml"
    others = () if path.is_file() else path.parent.glob(IN_A_FOLDER)
    return next((other for other in others if other.stem == path.stem), path)


def read(name: str) -> dict[str, Any]:
    """Return the content of a study or preset."""
    content, _ = read_yaml(path_of(name))
    if not isinstance(content, dict):
        raise file_error(name, "must have a key and its value on each line")
    return {**content}


def _combinations(entries: Sequence[str | dict[str, list[str]]]) -> Iterator[str]:
    for entry in entries:
        yield from [entry] if isinstance(entry, str) else map(" ".join, itertools.product(*entry.values()))


def _rate(line: list[str], rates: dict[str, float]) -> float | None:
    """Return the learning rate of the most specific entry that matches the line."""
    fitting = [words for words in rates if set(words.split()) <= set(line)]
    return rates[max(fitting, key=len)] if fitting else None


def _chosen(key: str, value: str, known: Callable[[], list[str]]) -> list[str]:
    """Return the names in a value such as a,b or glob(a*)."""
    if not re.search("""[('"]""", value):
        return [name.strip() for name in value.split(",") if name.strip()]
    from distsgd.runner.configuration.sweeps import chosen

    if not (found := chosen(f"{key}={value}", names := known())):
        raise ConfigError(key, value, "matches nothing", f"known: {', '.join(names)}")
    return found


def _values(key: str, words: list[str]) -> list[str]:
    return [word.partition("=")[2] for word in words if word.startswith(f"{key}=")]


def _key(word: str) -> str:
    return word.partition("=")[0]
