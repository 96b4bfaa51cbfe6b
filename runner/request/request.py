"""A request: the settings, folders and flags of a command line, of a line of a study, or of a call from Python."""

import os
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple, Self

from distsgd.runner.errors import require
from distsgd.runner.settings.schema import Composed
from distsgd.runner.settings.setting import Setting as Setting

type ShortNames = tuple[tuple[str, str], ...]  # as typed, each with its key
SWEEP_FLAGS = ("-m", "--multirun")
FOLDER_FLAGS = ("--config-dir", "-cd")
FLAGS_WITH_VALUE = {
    *FOLDER_FLAGS,
    *("--cfg", "-c", "--info", "-i", "--package", "-p", "--config-path", "-cp", "--config-name", "-cn"),
    "--experimental-rerun",
}


@dataclass(frozen=True)
class Request:
    """Iterating gives the settings in their typed order. If a key has several, the last one counts.

    >>> request = Request.of(["algorithm=sgp", "-m", "nodes=4,8", "seed=1"])
    >>> request.get("nodes"), str(request.without("seed").with_values({"nodes": 2}))
    ('4,8', '-m algorithm=sgp nodes=2')
    """

    settings: tuple[Setting, ...] = ()
    folders: tuple[Path, ...] = ()  # of --config-dir
    flags: tuple[str, ...] = ()  # Hydra's own, after any stray words, which composing refuses
    is_sweep: bool = False
    baseline: bool = False
    where: tuple[Setting, ...] = ()  # selects among the runs of a study
    size: tuple[float, float] | None = None  # of a study's figures
    short_names: ShortNames = field(default=(), compare=False)

    @classmethod
    def of(cls, words: Iterable[str]) -> Self:
        """Read words that are in Hydra's form, as those of a stored run are. `parse` reads what people type."""
        settings: list[Setting] = []
        folders: list[Path] = []
        flags: list[str] = []
        is_sweep = False
        rest = iter(words)
        for word in rest:
            name, is_joined, value = word.partition("=")
            if word in SWEEP_FLAGS:
                is_sweep = True
            elif name in FOLDER_FLAGS:
                if (folder := value if is_joined else next(rest, None)) is not None:
                    folders.append(Path(folder).expanduser())
            elif word.startswith("-"):
                flags.append(word)
                if word in FLAGS_WITH_VALUE and (following := next(rest, None)) is not None:
                    flags.append(following)
            elif is_joined:
                settings.append(Setting.of(word))
            else:
                flags.insert(0, word)
        return cls(tuple(settings), tuple(folders), tuple(flags), is_sweep)

    @classmethod
    def of_values(cls, values: Mapping[str, object]) -> Self:
        """Make a request of these settings. A key may have a prefix."""
        return cls(tuple(Setting.of(f"{key}={value}") for key, value in values.items()))

    @property
    def words(self) -> list[str]:
        """The words that `of` reads."""
        folders = (f"--config-dir={folder}" for folder in self.folders)
        return [*(["-m"] if self.is_sweep else []), *map(str, self.settings), *self.flags, *folders]

    def __str__(self) -> str:
        return shlex.join(self.words)

    def __iter__(self) -> Iterator[Setting]:
        return iter(self.settings)

    def __add__(self, other: "Request") -> Self:
        """Append the settings, folders and flags of another request."""
        settings, folders, flags = (
            self.settings + other.settings,
            self.folders + other.folders,
            self.flags + other.flags,
        )
        return replace(self, settings=settings, folders=folders, flags=flags)

    @property
    def keys(self) -> set[str]:
        return {each.key for each in self}

    def get(self, key: str, default: str = "") -> str:
        return next((each.value for each in reversed(self.settings) if each.key == key), default)

    def has_under(self, *keys: str) -> bool:
        return any(each.is_under(*keys) for each in self)

    def under(self, *keys: str) -> "Request":
        """Return the settings under these keys, without folders and flags."""
        return Request(tuple(each for each in self if each.is_under(*keys)))

    def outside(self, *keys: str) -> Self:
        """Leave out the settings under these keys."""
        return self.keeping(lambda each: not each.is_under(*keys))

    def with_values(self, values: Mapping[str, object]) -> Self:
        """Replace or add settings, which come last. A key may have a prefix."""
        added = Request.of_values(values)
        return self.without(*added.keys) + added

    def with_defaults(self, values: Mapping[str, object]) -> Self:
        """Add those of the settings that the request lacks."""
        return self.with_values({key: value for key, value in values.items() if key not in self.keys})

    def without(self, *keys: str) -> Self:
        return self.keeping(lambda each: each.key not in keys)

    def keeping(self, is_kept: Callable[[Setting], object]) -> Self:
        return replace(self, settings=tuple(filter(is_kept, self.settings)))

    def as_sweep(self) -> Self:
        return replace(self, is_sweep=True)

    def option_folders(self, check: bool = True) -> list[Path]:
        """Return the user's option folders: those of --config-dir, then DISTSGD_CONFIG_DIR."""
        folders = [("--config-dir", folder) for folder in self.folders]
        if site := os.environ.get("DISTSGD_CONFIG_DIR"):
            folders.append(("DISTSGD_CONFIG_DIR", Path(site).expanduser()))
        for key, folder in folders if check else ():
            remedy = "name one that has files such as model/mine.yaml"
            require(folder.is_dir(), key, folder, "is not a folder", remedy)
        return [folder for _, folder in folders]


class ComposedRun(NamedTuple):
    """One combination of a request's values, and the configuration that it gives."""

    config: Composed
    settings: Request
