"""Decide from their names which files are for training, which are held out, and which are ignored.

Whole words in the names of files and folders count, as in valid.txt, wiki.test.raw or val/part-0.bin. Validation files
have val, valid, validation, dev or eval. `dataset.by_name=false` turns these rules off.

READMEs, licences, metadata and unused test files are ignored, and so are scripts, unless they make up most of the text.
An input.txt beside train.txt and val.txt is ignored if it is at least as large as train.txt, because it probably
contains both. Other files beside token files are ignored.
"""

import glob
import os
import re
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from distsgd.runner.data.files import bad_file
from distsgd.runner.errors import DataError

TOKEN_ENDINGS = (".bin", ".npy")
PACKED_ENDINGS = (".gz", ".bz2", ".xz", ".dz", ".zst", ".zstd")
VALIDATION = re.compile(r"(?<![a-z])val(id|idation)?(?![a-z])")
SPLITS = {
    **dict.fromkeys(("train", "training"), "train"),
    **dict.fromkeys(("val", "valid", "validation", "dev", "eval", "evaluation", "heldout", "holdout"), "val"),
    **dict.fromkeys(("test", "testing"), "test"),
}
RARE = {"dev", "eval", "evaluation", "testing"}  # these folder names mean a split only next to a training folder
FILLER = re.compile(r"(dataset|data|set|split)$")
CODE = (".py", ".pyc", ".ipynb", ".r", ".js", ".sh", ".bat", ".ps1")
SCRIPTS = (*CODE, ".yaml", ".yml", ".toml", ".cfg", ".ini", ".lock")
METADATA = re.compile(
    r"(readme([._-]\w+)?|licen[cs]e(-\w+)?|copying|changelog|citation|(md5|sha\d+|check)sums?)(\.(md|txt|rst|cff))?"
    r"|(dataset[_-](infos?|dict|metadata)|meta(data)?|state|config|vocab|tokenizer(_config)?|special_tokens_map)\.json"
    r"|(requirements|merges|vocab)\.txt|makefile|meta\.pkl|thumbs\.db|.*\.(md5|sha256)",
    re.IGNORECASE,
)


class Split(NamedTuple):
    """The files of a dataset, by their use. Without `held_out` files, the end of the training text is held out."""

    train: list[Path]
    held_out: list[Path]
    left_out: list[Path]

    @property
    def has_tokens(self) -> bool:
        return self.train[0].suffix in TOKEN_ENDINGS

    @property
    def corrections(self) -> list[str]:
        """The correction "text_split" applies if this split differs from the one in older runs."""
        apart = [*self.held_out, *self.left_out]
        if self.has_tokens:
            apart = [path for path in apart if path.suffix in TOKEN_ENDINGS and not _is_validation_tokens(path)]
        return ["text_split"] if apart else []

    def describe(self, share: float) -> str:
        """Return one line that names the files. If no file is held out, `share` of the text is."""
        base = _common_folder([*self.train, *self.held_out, *self.left_out])

        def listed(paths: list[Path]) -> str:
            names = [str(path.relative_to(base)) for path in paths]
            return ", ".join(names) if len(names) <= 5 else f"{len(names):,} files ({names[0]} to {names[-1]})"

        held_out = listed(self.held_out) or f"the last {100 * share:g} % of that text"
        line = f"training on {listed(self.train)}; held out: {held_out}"
        line += f"; left out: {listed(self.left_out)}" if self.left_out else ""
        return line + (" (dataset.by_name=false ignores file names)" if self.corrections else "")


def files(root: str) -> list[Path]:
    """Return the sorted files that `dataset.root` names: a file, a folder or a pattern. Skip hidden files."""
    path = Path(root).expanduser()
    if path.is_dir():
        below = [each.relative_to(path) for each in path.rglob("*")]
        found = [path / each for each in below if not any(part.startswith(".") for part in each.parts)]
    else:
        found = [path] if path.exists() else [Path(each) for each in glob.glob(str(path), recursive=True)]  # noqa: PTH207
    if texts := sorted(each for each in found if each.is_file()):
        return texts
    raise DataError("dataset.root", root, "matches no file", "give a file, a folder, or a pattern like 'texts/*.txt'")


def split(found: list[Path], *, by_name: bool = True) -> Split:
    """Sort files into splits by their names. Test files are held out if there are no validation files."""
    tokens = [path for path in found if path.suffix in TOKEN_ENDINGS]
    train = tokens or (_without_extras(found) if by_name else found)
    held_out: list[Path] = []
    stated = _uses_by_name(train, are_tokens=bool(tokens)) if by_name else {}
    if len({*stated.values()}) > 1 or (tokens and "val" in stated.values()):  # a test.txt alone is the whole text
        train, val, test = ([path for path in stated if stated[path] == use] for use in ("train", "val", "test"))
        held_out = val or test
    if not train:
        remedy = "add the training files, or ignore file names with dataset.by_name=false"
        raise bad_file(held_out[0], "is held out because of its name, and nothing is left to train on", remedy)
    return Split(train, held_out, sorted({*found} - {*train, *held_out}))


def stamps(paths: list[Path]) -> list[tuple[str, int, int]]:
    """Return what tells a cache that one of the files has changed. `cp -p` keeps a file's mtime, but not its ctime."""
    return [(str(path.absolute()), status.st_size, status.st_ctime_ns) for path in paths for status in [path.stat()]]


def unpacked_name(path: Path) -> Path:
    """Strip the compression suffix: a.json.gz becomes a.json."""
    return path.with_suffix("") if path.suffix.lower() in PACKED_ENDINGS else path


def _without_extras(found: list[Path]) -> list[Path]:
    """Drop metadata and scripts. Keep the scripts if they are most of the text, as in a dataset of source code."""
    rest = [path for path in found if not METADATA.fullmatch(path.name)] or found
    texts = [path for path in rest if path.suffix.lower() not in SCRIPTS]
    text_bytes, all_bytes = (sum(path.stat().st_size for path in paths) for paths in (texts, rest))
    is_code = len(rest) > 2 * len(texts) and all_bytes >= 2 * text_bytes
    return rest if is_code else texts


def _uses_by_name(paths: list[Path], *, are_tokens: bool) -> dict[Path, str]:
    """Return the use of each file: "train", "val", "test", or "" for none. Ignore folders that all files share."""
    base = _common_folder(paths)
    own = {path: () if path.suffix.lower() in SCRIPTS else _words(unpacked_name(path).name) for path in paths}
    folders = {path: [*map(_words, reversed(path.relative_to(base).parent.parts))] for path in paths}
    if not any(_split_in(each) == "train" for each in folders.values()):
        folders = {path: [name for name in each if RARE.isdisjoint(name)] for path, each in folders.items()}
    names = {path: [own[path], *folders[path]] for path in paths}
    siblings: dict[tuple[str, ...], set[str]] = defaultdict(set)
    for name in {name for each in names.values() for name in each}:
        siblings[_other_words(name)].add(_split_in([name]))
    is_certain = are_tokens or all(map(_split_in, names.values()))

    def counts(name: tuple[str, ...]) -> bool:
        """Accept test.txt, or wiki_test.txt next to wiki.txt, as a split, but not turing_test.txt among many titles."""
        if is_certain or not _other_words(name) or len(siblings[_other_words(name)]) > 1:
            return True
        return "val" in name or name[0] == "train" or (len(paths) <= 3 and name[-1] in SPLITS.keys() - RARE)

    stated = {path: "val" if _is_validation_tokens(path) else _split_in(filter(counts, names[path])) for path in paths}
    uses = [*stated.values()]
    if "train" in uses and {"val", "test"} & {*uses} and not are_tokens and 2 * uses.count("") <= len(uses):
        size = sum(path.stat().st_size for path in paths if stated[path] == "train")
        # An input.txt that is as large as train.txt probably holds the validation text too.
        return {path: use or ("train" if path.stat().st_size < size else "") for path, use in stated.items()}
    return {path: use or "train" for path, use in stated.items()}


def _other_words(name: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(word for word in name if word not in SPLITS)


def _words(name: str) -> tuple[str, ...]:
    """Return the words of a name. Drop fillers such as "set", and drop the suffix unless it names a split.

    >>> _words("TinyStoriesValid-01.txt"), _words("news.test")
    (('tiny', 'stories', 'valid'), ('news', 'test'))
    """
    name = name if Path(name).suffix[1:].lower() in SPLITS else Path(name).stem
    words = re.findall(r"[^\W\d_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).lower())
    return tuple(filter(None, (FILLER.sub("", word) for word in words)))


def _split_in(names: Iterable[tuple[str, ...]]) -> str:
    """Return the split that a file or its folders name. One-word names win: train/a_test.txt is for training."""
    words = (word for name in sorted(names, key=lambda name: len(name) > 1) for word in reversed(name))
    return next((SPLITS[word] for word in words if word in SPLITS), "")


def _is_validation_tokens(path: Path) -> bool:
    return path.suffix in TOKEN_ENDINGS and VALIDATION.search(path.stem.lower()) is not None


def _common_folder(paths: list[Path]) -> str:
    return os.path.commonpath([path.parent for path in paths])
