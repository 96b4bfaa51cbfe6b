"""Which column to read from the records of a dataset, and what the reader has to tell."""

from collections.abc import Collection
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from distsgd.runner.data.chat_forms import FORMS, folded, form_of
from distsgd.runner.errors import DataError

LABELS = {"class", "category", "sentiment", "target", "emotion", "intent", "rating"}
FOR_CHATS = "these are chats, which need a model's tokenizer: use model=pretrained, or set dataset.tokenizer=FOLDER"


@dataclass
class Reading:
    """The column to read from the files of a dataset, and the notes and corrections that reading them produced."""

    column: str = "text"  # a column name or JSON key; with "", every file is plain text
    findings: dict[str, Any] = field(default_factory=lambda: {"corrections": [], "notes": {}})
    of_chats: bool = field(default=False, kw_only=True)  # the keys of a chat may take the place of the column
    has_separators: bool = field(default=True, kw_only=True)  # marks such as <|endoftext|> end a document
    tokens: Collection[str] = field(default=(), kw_only=True)  # these do so only if they stand alone in their line
    header: Collection[str] = field(default=(), init=False)  # of the last table, which may have no rows

    def note(self, what: str, place: object) -> None:
        self.findings["notes"].setdefault(what, str(place))

    def correct(self, name: str) -> None:
        if name not in self.findings["corrections"]:
            self.findings["corrections"].append(name)

    def note_labels(self, names: Collection[str], place: object) -> None:
        for name in names:
            if (folded(name) in LABELS or "label" in folded(name)) and name != self.match(names):
                what = "this run trains a LANGUAGE MODEL on the texts. For a classifier, see docs/own-loop.md#trainer"
                self.note(f"the column {folded(name)} is ignored: {what}", place)

    def match(self, names: Collection[str]) -> str | None:
        """Return the name that matches the column: exactly, or else ignoring case and surrounding spaces."""
        if self.column in names:
            return self.column
        alike = [name for name in names if name.strip().casefold() == self.column.casefold()]
        return alike[0] if len(alike) == 1 else None

    def keys(self, names: Collection[str]) -> list[str]:
        """Return the names that hold a record's content: the column, or else the keys of a chat."""
        if (name := self.match(names)) is not None:
            return [name]
        form = form_of(names) if self.of_chats else None
        return [name for key in form or () for name in names if folded(name) == key]

    def choose(self, names: Collection[str], place: object, problem: str = "has no such column") -> str:
        """Return the name that matches the column, or raise a DataError that lists the names."""
        if (name := self.match(names)) is None:
            listed = ", ".join(repr(each[:30]) for each in islice(names, 12)) or "no names"
            remedy = "set dataset.column=NAME to one of these, or dataset.column=null to read the file as plain text"
            if self.of_chats:
                remedy = f"set dataset.column=NAME to one of these. Chats may instead have {FORMS}"
            elif form_of(names) and self.column == Reading.column:
                remedy = f"{FOR_CHATS}. To train on one column alone, set dataset.column=NAME"
            raise DataError("dataset.column", self.column, f"{place}: {problem}; it has {listed}", remedy)
        return name
