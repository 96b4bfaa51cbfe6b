"""Encode the chats of a dataset's files once, and describe what was found."""

import hashlib
import json
import sys
from collections import Counter
from collections.abc import Iterator
from itertools import groupby, islice
from pathlib import Path
from typing import NamedTuple

import numpy as np

from distsgd.runner.data import chat_files, model_tokenizer
from distsgd.runner.data.chat_forms import BadRecordError
from distsgd.runner.data.chat_templates import BUILT_IN, NO_TEMPLATE, NONE, Renderer, template_in, template_of
from distsgd.runner.data.files import bad_file
from distsgd.runner.data.fingerprint import of_content
from distsgd.runner.data.reading import Reading
from distsgd.runner.data.text_files import Split, stamps
from distsgd.runner.data.token_cache import Encoded, cached
from distsgd.runner.data.tokens import Numbers
from distsgd.runner.errors import ConfigError

VERSION = 1  # part of the cache key; increase it when the same files yield different tokens
ARRAYS = ("tokens.npy", "trained.npy", "ends.npy")
SHOWN_PARTS, SHOWN_CHARACTERS = 6, 300
REMARKS = {
    "cut": "longer than dataset.length={length} tokens, and cut off at the end",
    "late": "left out, because the first dataset.length={length} tokens hold no answer",
    "empty": "left out, because there is no answer",
    "lossy": "trained WITHOUT A PART that the template drops, such as reasoning or a system prompt (dataset.template)",
    "unasked": "trained with an empty question",
}


class Settings(NamedTuple):
    """conf/dataset/text.yaml explains them."""

    tokenizer: str
    template: str | None
    marks: str | None
    column: str
    length: int
    loss: str


def encoded(files: Split, settings: Settings) -> Encoded:
    """Return all tokens, which of them are trained, and where each chat ends. The held-out files come last."""
    template = template_in(settings.template) if settings.template not in (None, *BUILT_IN) else None
    sources = [model_tokenizer.content_of(settings.tokenizer), template, stamps(files.train), stamps(files.held_out)]
    key = of_content("chats", VERSION, sources, settings[1:])
    return cached(key, lambda: _Encoder(settings).encode(files), ARRAYS)


class _Encoder:
    def __init__(self, settings: Settings) -> None:
        self.settings, self.reading = settings, Reading(settings.column, of_chats=True)
        self.tokenizer = model_tokenizer.opened(settings.tokenizer)
        template = template_of(settings.template, self.tokenizer, settings.tokenizer)
        try:
            self.renderer = Renderer(self.tokenizer, template, quotes=settings.marks == "text")
        except BadRecordError as error:
            problem = f"a question with its answer {error}"
            raise ConfigError("dataset.template", settings.template, problem, NO_TEMPLATE) from error
        self.counts, self.first, self.longest = Counter[str](), dict[str, str](), 0
        # The tokens would not do as a fingerprint, because some templates write today's date.
        vocabulary, marks = sorted(self.tokenizer.core.get_vocab().items()), self.tokenizer.whole.special_tokens_map
        made_by = [vocabulary, marks, self.tokenizer.end, self.renderer.source(), self.renderer.quotes]
        self.content = hashlib.sha256(json.dumps(made_by, sort_keys=True).encode())

    def encode(self, files: Split) -> Encoded:
        print(f"Encoding the chats with {self.settings.tokenizer}; the result is cached", file=sys.stderr, flush=True)
        train, held_out = [*self._samples(files.train)], [*self._samples(files.held_out)]
        for samples, paths in ((train, files.train), (held_out, files.held_out)):
            if paths and not samples:
                why = "".join(f". {remark}" for remark in self._remarks())
                raise bad_file(paths[0], f"has no chat that can be used{why}")
        tokens, trained = (np.concatenate(each) for each in zip(*train, *held_out, strict=True))
        notes = [f"{remark} (first in {place})" for remark, place in self.reading.findings["notes"].items()]
        about = {
            "classes": self.tokenizer.classes(int(tokens.max())),
            "held_out": len(held_out),
            "template": None if self.renderer.template == NONE else self.renderer.template,
            "stops": self.renderer.stops,
            "new_marks": self.renderer.marks() if self._has_new_stop() else [],
            "content": self.content.hexdigest(),
            "notes": [*notes, self._example(*train[0]), *self._remarks(), *self._on_the_template()],
        }
        return Encoded([tokens, trained, np.cumsum([len(each) for each, _ in (*train, *held_out)])], about, b"")

    def _samples(self, paths: list[Path]) -> Iterator[tuple[Numbers, Numbers]]:
        length, trains_all = self.settings.length, self.settings.loss == "all"
        for place, chat in (each for path in paths for each in chat_files.chats(path, self.reading)):
            self.counts["all"] += 1
            if not (chat.messages if trains_all else chat.answers):
                self._count("empty", place)
                continue
            try:
                tokens, trained, is_whole = self.renderer.tokens(chat, length)
            except BadRecordError as error:
                raise bad_file(f"{place}:", f"the record {error}", "correct or delete it") from error
            trained |= trains_all
            trained[:1] = False  # nothing predicts the first token
            self.longest = max(self.longest, len(tokens))
            if not trained.any():
                self._count("late" if len(tokens) > length else "empty", place)
                continue
            if len(tokens) > length:
                self._count("cut", place)
            if not is_whole:
                self._count("lossy", place)
            if any(each["role"] == "user" and not each["content"].strip() for each in chat.messages):
                self._count("unasked", place)
            self.content.update(json.dumps(chat[:3], sort_keys=True, default=str).encode())
            yield tokens[:length].copy(), trained.copy()

    def _count(self, what: str, place: str) -> None:
        self.counts[what] += 1
        self.first.setdefault(what, place)

    def _remarks(self) -> Iterator[str]:
        length = self.settings.length
        for what, place in self.first.items():
            count = f"{self.counts[what]:,} of {self.counts['all']:,} chats {'is' if self.counts[what] == 1 else 'are'}"
            longest = f"; the longest has {self.longest:,} tokens" if what in ("cut", "late") else ""
            yield f"{count} {REMARKS[what].format(length=length)} (first in {place}){longest}"
        if 0 < self.longest <= length:
            yield f"no chat is too long: the longest has {self.longest:,} tokens, and dataset.length is {length}"

    def _has_new_stop(self) -> bool:
        return not {*self.renderer.stops} <= {*self.tokenizer.stops}

    def _on_the_template(self) -> Iterator[str]:
        if self.renderer.is_missing:
            yield "the tokenizer has no chat template, so each completion follows its prompt directly"
        if self._has_new_stop():
            where = f"answers end with {self.tokenizer.text_of(self.renderer.stops)}, where the model does not stop"
            yield f"{where}. The saved model will. With LoRA, the marks are trained too, and all is merged"

    def _example(self, tokens: Numbers, trained: Numbers) -> str:
        lines = ["the first chat as the model sees it; the loss covers the lines with a +"]
        pairs = zip(tokens.tolist(), [trained[1], *trained[1:]] if trained[1:].all() else trained, strict=True)
        parts = groupby(pairs, key=lambda pair: pair[1])
        for is_trained, part in islice(parts, SHOWN_PARTS):
            text = self.tokenizer.text_of([token for token, _ in part])
            if len(text) > SHOWN_CHARACTERS:
                text = f"{text[: SHOWN_CHARACTERS // 2]} [...] {text[-SHOWN_CHARACTERS // 2 :]}"
            visible = "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)
            lines.append(f"  {'+' if is_trained else ' '} {visible}")
        return "\n".join([*lines, *(["    [...]"] if next(parts, None) else [])])
