"""A study is the set of runs behind one table or figure of a paper.

`conf/experiment/<paper>/<study>.yaml` lists command lines for each scale. The settings that they share are an ordinary
preset, `conf/experiment/<paper>/<scale>.yaml`. So `experiment=sgp/scaling scale=virtual` expands to several lines
`-m experiment=sgp/virtual ...`, and all studies of a paper share their runs in results/runs/<paper>/<scale>.

A user's folders of options are searched first. A study there needs no preset.
"""

import hashlib
import itertools
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from functools import lru_cache
from pathlib import Path
from typing import Any

from distsgd.core.conf.build import nearest
from distsgd.core.conf.yaml_files import IN_A_FOLDER, find_yaml, read_yaml
from distsgd.core.text import read_text
from distsgd.runner.config import RATES, TUNE, conf_dir
from distsgd.runner.configuration.compose import compose
from distsgd.runner.configuration.fitting import is_about_graph, uses_graph
from distsgd.runner.configuration.own_code import OWN_CODE
from distsgd.runner.configuration.typed import own_folders, settings
from distsgd.runner.data.files import note
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.identity import is_outside
from distsgd.runner.studies.file_format import SCALES, check_format, file_error

WITHOUT_PRESET = {"virtual": ["launcher=simulated"], "laptop": ["launcher=local"]}  # in place of experiment=PRESET
OF_A_METHOD = ("algorithm", "topology", "server")  # the groups whose settings belong to one method
BATCHED = "problem.batched=true"  # it only makes a simulation quicker
MAX_SUFFIX = 150  # characters; a file name can have 255
_split = lru_cache(maxsize=10_000)(shlex.split)  # a report reads each line of a paper's studies many times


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
    names: dict[str, str] = field(default_factory=dict, kw_only=True)
    beside: str | None = field(default=None, kw_only=True)
    folders: Sequence[Path] = field(default=(), kw_only=True)  # the user's folders of options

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

    def opening(self, scale: str) -> list[str]:
        """Return the words with which its command lines begin."""
        has_preset = path_of(self.preset(scale), self.folders).is_file()
        return [f"experiment={self.preset(scale)}"] if has_preset else WITHOUT_PRESET.get(scale, [])

    def recorded_rates(self, scale: str) -> tuple[str, dict[str, float]]:
        """Return the key of the learning rate, and the values that are recorded for it."""
        known = tuned(self.paper, self.folders)
        rates = known.get(self.of.format(scale=scale)) or known.get(scale) or {}  # a preset may have its own
        searched = (key for line in self.whole_lines(scale) for key in RATES if f"{key}={TUNE}" in line)
        return known.get("key") or next(searched, RATES[0]), rates

    def notes_at(self, scale: str) -> list[str]:
        return [text for each in self.notes if (text := each if isinstance(each, str) else each.get(scale))]

    def whole_lines(self, scale: str) -> list[list[str]]:
        """Return its command lines as lists of arguments, including those that `common` adds."""
        return [[*_split(f"{line} {self.common.get(scale, '')}")] for line in self.lines[scale]]

    def commands(self, scale: str, typed: Sequence[str] = ()) -> list[list[str]]:
        """Return one command line per line and method, with its recorded learning rate and the `typed` overrides."""
        rate_key, rates = self.recorded_rates(scale)
        typed_keys, commands = {*map(_key, typed)}, dict[tuple[str, ...], list[str]]()
        opening = [word for word in self.opening(scale) if _key(word) not in typed_keys]
        for line in self.whole_lines(scale):
            own_keys = {_key(word) for word in line if word != f"{rate_key}={TUNE}"}
            needs_rate = not ("problem=none" in line or rate_key in typed_keys or {*RATES} & own_keys)
            if typed_keys & {*RATES}:
                line = [word for word in line if word not in (f"{key}={TUNE}" for key in RATES)]
            for words in _apart(line, rates if needs_rate else {}):
                changed = [*(word for word in words if _key(word) not in typed_keys), *typed]
                if needs_rate and (rate := _rate(changed, rates) or _rate(words, rates)):
                    changed = [*(word for word in changed if _key(word) != rate_key), f"{rate_key}={rate:g}"]
                same = tuple(word for word in changed if word != BATCHED)  # a typed size may merge two lines
                if same not in commands or {*typed} & {*words}:
                    commands[same] = ["-m", *opening, *changed]
        return [*commands.values()]

    def joined_by(self, method: str, scale: str, on_graphs: bool = True) -> "Study":
        """Return the study with only this method, in the runs of the first method that has the most graphs.

        It keeps their graphs if it is to run `on_graphs`. It is tuned if the others have rates of their own.
        """
        by_method: dict[str, list[list[str]]] = {}
        for line in self.whole_lines(scale):
            for name in _values("algorithm", line)[0].split(","):
                by_method.setdefault(name, []).append(line)
        own_rates = self._own_rates(scale, [*by_method.values()])
        rate_key, recorded = self.recorded_rates(scale)
        tuning = [f"{_key(word)}={TUNE}" for word in own_rates[:1]] or [f"{rate_key}={TUNE}"] * bool(recorded)
        joined = []
        for line in max(by_method.values(), key=lambda lines: len(_graphs_in(lines))):
            graph = [*filter(is_about_graph, line)] if on_graphs and _graphs_in([line]) else []
            kept = [word for word in line if not _is_of_method(word) and word not in own_rates]
            needs_rate = "problem=none" not in line and {*RATES}.isdisjoint(map(_key, kept))
            joined.append(shlex.join([f"algorithm={method}", *graph, *kept, *(tuning if needs_rate else [])]))
        return replace(self, lines={scale: [*dict.fromkeys(joined)]}, common={})

    def _own_rates(self, scale: str, by_method: list[list[list[str]]]) -> list[str]:
        """Return the rates that belong to single methods. One that is swept, or that all share, is the study's."""
        rates = [[word for line in lines for word in line if _key(word) in RATES] for lines in by_method]
        shared = {*shlex.split(self.common.get(scale, ""))}
        if len(rates) > 1:
            shared |= set.intersection(*map(set, rates))
        return [word for own in rates for word in own if word not in shared and "," not in word]


def names(folders: Sequence[Path] = ()) -> list[str]:
    """Return the names of all studies, with those in the user's `folders`."""
    roots = [folder / "experiment" for folder in (*folders, conf_dir())]
    paths = ((root, path) for root in roots for depth in ("", "*/") for path in root.glob(f"{depth}{IN_A_FOLDER}"))
    files = {str(path.relative_to(root).with_suffix("")) for root, path in paths}
    return sorted(name for name in files if is_study(name, folders))


def of_paper(paper: str) -> list[Study]:
    return [load(name) for name in names() if name.startswith(f"{paper}/")]


def load(name: str, folders: Sequence[Path] = ()) -> Study:
    """Read and check a study."""
    if not is_study(name, folders):
        is_there = path_of(name, folders).is_file()
        require(is_there, "experiment", name, "there is no such study", nearest(name, names(folders)))
        raise ConfigError("experiment", name, "is a preset, not a study", "run it with a separate command")
    check_format(name, content := read(name, folders))
    lines = {scale: [*_combinations(content.pop(scale))] for scale in SCALES if scale in content}
    study = Study(name=name, lines=lines, folders=folders, **content)
    for scale in lines:
        try:
            wrong = [line for line in study.whole_lines(scale) if len(_values("algorithm", line)) != 1]
        except ValueError as error:
            raise file_error(name, f"{scale}: a line cannot be read ({error})", "check its quotes") from error
        if wrong:
            raise file_error(name, f"{' '.join(wrong[0])}: must have exactly one algorithm=")
    return study if path_of(name, folders) == path_of(name) else _as_typed(study)


def _as_typed(study: Study) -> Study:
    """Read the lines of a user's study as if they were typed, so that `topology=my graph.txt` gets its quotes."""

    def typed(line: str) -> str:
        folders = [f"--config-dir={folder}" for folder in study.folders]
        words = [f"optimizer.{word}" if f"optimizer.{_key(word)}" in RATES else word for word in shlex.split(line)]
        return shlex.join(word if OWN_CODE.fullmatch(word) else settings([word, *folders])[0] for word in words)

    lines = {scale: [*map(typed, own)] for scale, own in study.lines.items()}
    return replace(study, lines=lines, common={scale: typed(line) for scale, line in study.common.items()})


def tuned(paper: str, folders: Sequence[Path] = ()) -> dict[str, Any]:
    """Return a paper's recorded learning rates by preset, ours and the user's. The entry `key` is one of RATES."""
    name = f"{paper}/tuned"
    found: dict[str, Any] = {}
    for places in ((), folders):
        for key, value in (read(name, places) if path_of(name, places).exists() else {}).items():
            found[key] = found.get(key, {}) | value if isinstance(value, dict) else value
    return found


def asked(arguments: list[str]) -> list[tuple[Study, str]]:
    """Return the studies that a command line asks for, each with its scale. Most command lines ask for none."""
    typed, scales = _values("experiment", arguments) or [""], _values("scale", arguments)
    require(len(typed) == 1, "experiment", typed[-1], "is typed twice", "for several, write experiment=ONE,OTHER")
    folders = own_folders(arguments, check=False)
    wanted, scale = _chosen("experiment", typed[0], lambda: names(folders)), scales[-1] if scales else "virtual"
    own = [name for name in wanted if path_of(name, folders) != path_of(name) and not is_study(name, folders)]
    others = [name for name in wanted if name not in own]
    if not any(is_study(name, folders) for name in others):
        for name in others:
            _refuse_misspelt_study(name, folders)
        if scales:
            raise ConfigError("scale", scale, "needs a study, experiment=<paper>/<study>", nearest("", names(folders)))
        return []
    require(not own, "experiment", ",".join(own), "is your preset, not a study", "run it with a separate command")
    studies = [load(name, folders) for name in wanted]
    for study in studies:
        require(scale in study.lines, "scale", scale, f"{study.name} has no such scale", nearest(scale, study.lines))
        is_ours = path_of(study.name, folders) == path_of(study.name)
        if is_ours and not path_of(study.preset(scale), folders).is_file():
            raise file_error(study.preset(scale), "is missing", f"{study.name} needs this preset at scale={scale}")
    return [(study, scale) for study in studies]


def _refuse_misspelt_study(name: str, folders: Sequence[Path]) -> None:
    """Refuse a name that resembles a study. Any other name may be a user's preset."""
    known = names(folders)
    if path_of(name).is_file():
        if name.endswith("/tuned"):
            raise ConfigError("experiment", name, "holds learning rates and is not a preset", nearest(name, known))
        return
    if is_study(name, [Path("conf")]):
        raise ConfigError("experiment", name, "is a study in ./conf, which is not searched", "add --config-dir conf")
    if meant := [each for each in known if each.partition("/")[2].lower() == name.lower()]:
        raise ConfigError("experiment", name, "does not name the paper", f"write {' or '.join(meant)}")
    papers = {each.partition("/")[0] for each in known}
    if name.partition("/")[0] in papers or get_close_matches(name.lower(), known, cutoff=0.8):
        where = ", here or in the folders of --config-dir" if folders else ""
        raise ConfigError("experiment", name, f"there is no such study{where}", nearest(name, known))


def expand(study: Study, scale: str, arguments: list[str]) -> list[list[str]]:
    """Return the lines of a study. Typed settings go into every line, but `algorithm=` selects lines.

    A method that the study lacks joins it. Typed settings of methods and topologies are then for that one alone.
    """
    selections = _values("algorithm", arguments)
    if not selections and (own := _values("algorithm._target_", arguments)):  # algorithm=mine:Method, rewritten
        selections = [",".join(":".join(each.rsplit(".", 1)) for each in own[-1].split(","))]
        arguments = [word.removeprefix("++") if _is_of_method(word) else word for word in arguments]
        arguments = [word for word in arguments if _key(word) != "algorithm._target_"]
    rest = [word for word in arguments if _key(word) not in ("experiment", "scale", "algorithm", "-m", "--multirun")]
    overrides = [word for word in rest if "=" in word and not word.startswith("-")]
    flags = [word for word in rest if word not in overrides]
    known = sorted({_values("algorithm", command)[0] for command in study.commands(scale)})
    chosen = [_chosen("algorithm", value, known.copy) for value in selections]
    new = [name for name in chosen[0] if name not in known and _is_method(name, study.folders)] if chosen else []
    commands = study.commands(scale, [word for word in overrides if not (new and _is_of_method(word))])
    commands += [line for name in new for line in _of_newcomer(study, scale, name, overrides)]
    for value, methods in zip(selections, chosen, strict=True):
        left = sorted({_values("algorithm", command)[0] for command in commands})
        for name in methods:
            problem = f"{study.name} has no run of {name} at scale={scale}"
            require(name in left, "algorithm", value, problem, nearest(name, left))
        commands = [command for command in commands if _values("algorithm", command)[0] in methods]
    return [[*command, *flags] for command in commands]


def _of_newcomer(study: Study, scale: str, method: str, typed: list[str]) -> list[list[str]]:
    """Return the lines of a method that joins a study, and say on which graphs it runs."""
    settings = [word for word in typed if _key(word).lstrip("+").startswith("algorithm.")]
    folders = [f"--config-dir={folder}" for folder in study.folders]
    config, _ = compose(["-m", f"algorithm={method}", *settings, *folders])[0]
    on_graphs = not _graphs_in([typed]) and bool(_graphs_in(study.whole_lines(scale))) and uses_graph(config)
    lines = study.joined_by(method, scale, on_graphs).commands(scale, typed)
    default = config.choices["topology"]
    graphs = dict.fromkeys(graph for line in lines for graph in _graphs_in([line]) or [str(default)])
    where = "without a topology" if [*graphs] == ["none"] else f"on topology={','.join(graphs)}"
    note(f"algorithm={method}: joins {study.name} {where}")
    return lines


def _graphs_in(lines: list[list[str]]) -> list[str]:
    """Return the topologies that the lines choose, each once."""
    values = (value for line in lines for key in ("topology", "topology._target_") for value in _values(key, line))
    return [*dict.fromkeys(graph for value in values for graph in value.split(","))]


def _is_method(name: str, folders: Sequence[Path]) -> bool:
    """Return whether a name is a user's class or an option of `algorithm`."""
    is_option = any(find_yaml(folder / "algorithm", name).is_file() for folder in (*folders, conf_dir()))
    return is_option or OWN_CODE.fullmatch(f"algorithm={name}") is not None


def _is_of_method(word: str) -> bool:
    return _key(word).lstrip("+").partition(".")[0] in OF_A_METHOD


def narrowing(arguments: list[str]) -> str:
    """Return a suffix for file names, made of the typed settings that change or select a study's runs.

    >>> narrowing(["experiment=sgp/accuracy", "scale=laptop", "nodes=4", "seed=0,1", "results_dir=x"])
    '-nodes=4-seed=0,1'
    """
    words = {word for word in arguments if "=" in word and _key(word) not in ("experiment", "scale")}
    typed = "".join(f"-{word}" for word in sorted(words) if not (word.startswith("-") or is_outside(_key(word))))
    name = re.sub(r"[^\w.,=+-]+", "_", typed)[:MAX_SUFFIX]
    return name if name == typed else f"{name}-{hashlib.sha256(typed.encode()).hexdigest()[:6]}"


def is_study(name: str, folders: Sequence[Path] = ()) -> bool:
    """Return whether the file exists and has a title or a source, which presets do not have."""
    path = path_of(name, folders)
    return path.is_file() and re.search("^(title|source):", read_text(path), re.M) is not None


def path_of(name: str, folders: Sequence[Path] = ()) -> Path:
    """Return the path of a study or preset, which need not exist. The user's `folders` come first."""
    theirs = (folder for folder in folders if folder.resolve() != conf_dir())
    if own := next(filter(Path.is_file, (find_yaml(folder / "experiment", name) for folder in theirs)), None):
        return own
    path = conf_dir() / "experiment" / f"{name}.yaml"
    others = () if path.is_file() else path.parent.glob(IN_A_FOLDER)
    return next((other for other in others if other.stem == path.stem), path)


def read(name: str, folders: Sequence[Path] = ()) -> dict[str, Any]:
    """Return the content of a study or preset."""
    content, _ = read_yaml(path_of(name, folders))
    if not isinstance(content, dict):
        raise file_error(name, "must have a key and its value on each line")
    return {**content}


def _combinations(entries: Sequence[str | dict[str, list[str]]]) -> Iterator[str]:
    for entry in entries:
        yield from [entry] if isinstance(entry, str) else map(" ".join, itertools.product(*entry.values()))


def _apart(line: list[str], rates: dict[str, float]) -> list[list[str]]:
    """Divide a line into one for each method, and for each value of a sweep on which a recorded rate depends."""
    recorded = {word for words in rates for word in words.split()}
    choices = []
    for word in sorted(line, key=lambda word: _key(word) != "algorithm"):
        each = [f"{_key(word)}={value}" for value in word.partition("=")[2].split(",")]
        choices.append(each if _key(word) == "algorithm" or recorded & {*each} else [word])
    return [*map(list, itertools.product(*choices))]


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
