"""Render a chat with the model's template, and find the tokens of its answers."""

import json
import re
from bisect import bisect_left
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from torch.utils._pytree import tree_map_only

from distsgd.core.text import read_text
from distsgd.runner.data.chat_forms import BadRecordError, Chat, Message, with_arguments_as_text
from distsgd.runner.data.model_tokenizer import ModelTokenizer
from distsgd.runner.data.tokens import Numbers
from distsgd.runner.errors import ConfigError
from distsgd.runner.problems import hub

BUILT_IN = ("plain", "none")  # the values of dataset.template that are no file
PLAIN = """\
{{- BEGIN }}{% for message in messages %}
    {{- message.role | capitalize + ": " + message.content + (END if message.role == "assistant" else "") + "\\n\\n" }}
{%- endfor %}{{ "Assistant:" if add_generation_prompt }}"""
NONE = "{% for message in messages %}{{ message.content }}{% endfor %}"
TAG = re.compile(r"\{%-?\s*generation\s*-?%\}")  # with these, a template marks the answers itself
QUOTED = "\U0010fffd"  # stands for a moment inside a mark that a message only quotes
PROBE = [{"role": role, "content": f"{role} says {at}"} for at, role in enumerate(["user", "assistant"] * 2)]
NO_TEMPLATE = "add dataset.template=plain, which writes User: and Assistant:, or name a Jinja file there"


def template_of(choice: str | None, tokenizer: ModelTokenizer, given: str) -> str | None:
    """Return the template that dataset.template chooses. None means the tokenizer's own, if it has one."""
    if choice == "plain":
        begin, end = (json.dumps(tokenizer.text_of(each)) for each in (tokenizer.begin, tokenizer.end))
        return re.sub("BEGIN|END", lambda word: begin if word[0] == "BEGIN" else end, PLAIN)
    if choice is not None:
        return NONE if choice == "none" else template_in(choice)
    of_processor = Path(given).expanduser() / "chat_template.json"  # models with a vision part may have only this
    if not tokenizer.whole.chat_template and of_processor.exists():
        return str(json.loads(of_processor.read_bytes())["chat_template"])
    return None


def template_in(name: str) -> str:
    try:
        return read_text(Path(name).expanduser())
    except OSError as error:
        problem = f"is neither plain, none, nor a file that can be read ({error.strerror})"
        raise ConfigError("dataset.template", name, problem, "leave it out to use the model's own") from error


class Rendered(NamedTuple):
    tokens: Numbers
    is_answer: Numbers  # for the tokens up to the length limit
    is_whole: bool  # the template has left out no system prompt, and no part of an answer


class Renderer:
    """Turns chats into tokens. With `quotes`, special tokens inside the messages stay text."""

    def __init__(self, tokenizer: ModelTokenizer, template: str | None, quotes: bool) -> None:
        self.tokenizer, self.quotes = tokenizer, quotes
        self.is_missing = template is None and not tokenizer.whole.chat_template
        self.template = NONE if self.is_missing else template
        self._marks = re.compile("|".join(map(re.escape, sorted(tokenizer.special, key=len, reverse=True))) or "(?!)")
        self._wants_parts = False  # while it is tried
        self._wants_parts = not self._shows_answers()  # templates for images may take only lists of parts
        if not self._shows_answers():
            self._wants_parts = False
            self._render(PROBE, {})  # its own error says more
            raise BadRecordError("loses its answer in the chat template")
        last, earlier = (self._render(each, {}).rpartition(PROBE[1]["content"])[2] for each in (PROBE[:2], PROBE))
        marks = self._marks_in(last)
        known = [each for each in marks if each in tokenizer.stops]
        self.stops = (known or marks or tokenizer.end[-1:])[:1]  # where the trained model ends an answer
        self._needs_end = not marks
        self._closing = _common(last, earlier)  # what the template writes after an answer that is not the last
        if marks and (between := self._marks_in(earlier)):
            before, mark, after = earlier.partition(tokenizer.text_of(between[:1]))
            self._closing = before + mark + after.removesuffix(after.lstrip())
        asked = self._render(PROBE[:1], {}, add_generation_prompt=True).rpartition(PROBE[0]["content"])[2]
        self._always_prompts = last == asked != self._closing  # it also begins a new answer after the last one
        has_tags = TAG.search(str(self.template or tokenizer.whole.chat_template)) is not None
        self._has_tags = has_tags and not self._tagged_in_probe().isdisjoint(marks)

    def _shows_answers(self) -> bool:
        try:
            return PROBE[1]["content"] in self._render(PROBE[:2], {})
        except BadRecordError:
            return False

    def _marks_in(self, text: str) -> list[int]:
        return [each for each in self._encode(text)[0] if each in self.tokenizer.added or each in self.tokenizer.stops]

    def source(self) -> str:
        return json.dumps(self.template or self.tokenizer.whole.chat_template)

    def tokens(self, chat: Chat, length: int) -> Rendered:
        """Return the chat's tokens, and which of the first `length` belong to its answers."""
        if self.is_missing and not chat.is_pair:
            raise ConfigError("dataset.template", None, "the model's tokenizer has no chat template", NO_TEMPLATE)
        if self.quotes:
            chat = chat._replace(messages=tree_map_only(str, self._quoted, chat.messages))
        try:
            text = self._render(chat.messages, chat.options)
        except BadRecordError:
            chat = chat._replace(messages=[*map(with_arguments_as_text, chat.messages)])
            text = self._render(chat.messages, chat.options)
        ids, offsets = self._encode(text)
        answers = sum(each["role"] == "assistant" for each in chat.messages)
        if self._has_tags and len(chat.answers) == answers and QUOTED not in text:
            is_answer = np.array(self._tagged(chat.messages, chat.options)[1], dtype=bool)
        else:
            is_answer = np.zeros(len(ids), dtype=bool)
            for start, stop in self._answers(chat, text, offsets[:length, 1].max(initial=0)):
                is_answer |= (offsets[:, 1] > start) & (offsets[:, 0] < stop)
        begin = self.tokenizer.begin if self.template == NONE else []
        begin, end = [] if ids[: len(begin)] == begin else begin, []
        if self._needs_end and ids:  # the model must learn to stop, and the template writes nothing for that
            stops = np.isin(ids, self.tokenizer.stops)
            is_answer[1:] |= is_answer[:-1] & stops[1:]
            end = self.tokenizer.end if is_answer[-1] and not stops[-1] else []
        marked = np.concatenate([np.zeros(len(begin), bool), is_answer, np.ones(len(end), bool)])
        is_whole = all(_is_shown(chat.messages[at], text) for at in chat.answers)
        is_whole &= all(each["content"].strip() in text for each in chat.messages if each["role"] == "system")
        return Rendered(np.array([*begin, *ids, *end], dtype=np.uint32), marked[:length], is_whole)

    def marks(self) -> list[int]:
        """Return the special tokens that the template writes."""
        return sorted({*self._marks_in(self._render(PROBE, {}))})

    def _answers(self, chat: Chat, text: str, limit: int) -> Iterator[tuple[int, int]]:
        """Yield where each answer starts and stops in the text, up to `limit`.

        It starts after the prompt that `generate` would get. A template may write the last turn unlike earlier ones,
        for example with its reasoning, so a shorter chat need not be the beginning of a longer one.
        """
        messages, options, stop = chat.messages, chat.options, 0
        for at in chat.answers:
            content = messages[at]["content"].strip()
            start = self._start_of_answer(messages[:at], options, text, stop) if at else text.find(content)
            if (start := max(start, stop)) >= limit:
                return
            so_far = text if at == len(messages) - 1 else self._render(messages[: at + 1], options)
            is_beginning = text.startswith(so_far) and not self._always_prompts
            stop = len(so_far) if is_beginning else self._end_of_answer(text, start, content)
            yield start, stop

    def _start_of_answer(self, before: list[Message], options: dict[str, Any], text: str, earliest: int) -> int:
        prompt = self._render(before, options, add_generation_prompt=True)
        start, question = len(_common(text, prompt)), before[-1]["content"].strip()
        if question and start < (asked := prompt.rfind(question)) + len(question) and asked >= 0:
            # Mistral's templates move the system prompt into the last question, so the two texts part too early.
            found = text.find(prompt[asked:], earliest)
            if found < 0:
                raise BadRecordError("has an answer whose beginning cannot be found in what the chat template writes")
            return found + len(prompt) - asked
        return start

    def _end_of_answer(self, text: str, start: int, content: str) -> int:
        if self._closing.strip() and (found := text.find(self._closing, start)) >= 0:
            return found + len(self._closing)
        shown = content.rpartition("</think>")[2].strip()  # its reasoning may have been left out
        if (found := text.find(shown, start)) >= 0:
            return found + len(shown)
        raise BadRecordError("has an answer that the chat template leaves out")

    def _apply(self, messages: list[Message], options: dict[str, Any], **more: bool) -> Any:
        if self._wants_parts:
            messages = [each | {"content": [{"type": "text", "text": each["content"]}]} for each in messages]
        try:
            return self.tokenizer.whole.apply_chat_template(messages, chat_template=self.template, **options | more)
        except Exception as error:  # a template may raise anything
            raise BadRecordError(f"is refused by the chat template ({hub.first_line(error)})") from error

    def _render(self, messages: list[Message], options: dict[str, Any], add_generation_prompt: bool = False) -> str:
        return str(self._apply(messages, options, tokenize=False, add_generation_prompt=add_generation_prompt))

    def _tagged(self, messages: list[Message], options: dict[str, Any]) -> tuple[list[int], list[int]]:
        found = self._apply(messages, options, tokenize=True, return_dict=True, return_assistant_tokens_mask=True)
        return found["input_ids"], found["assistant_masks"]

    def _tagged_in_probe(self) -> set[int]:
        """Some templates leave the end of an answer untagged. A model that is trained with them never stops."""
        return {token for token, is_tagged in zip(*self._tagged(PROBE[:2], {}), strict=True) if is_tagged}

    def _quoted(self, text: str) -> str:
        return self._marks.sub(lambda mark: mark[0][0] + QUOTED + mark[0][1:], text)

    def _encode(self, text: str) -> tuple[list[int], Numbers]:
        """Return the tokens, and the characters that each covers as (tokens, 2)."""
        core, ids, offsets, at = self.tokenizer.core, [], [np.empty((0, 2), np.int64)], 0
        has_quotes = self.quotes and QUOTED in text
        for piece in re.split(f"({self._marks.pattern})", text) if has_quotes else [text]:
            core.encode_special_tokens = has_quotes and QUOTED in piece
            found = core.encode(piece.replace(QUOTED, "") if has_quotes else piece, add_special_tokens=False)
            places = np.array(found.offsets, dtype=np.int64).reshape(-1, 2)
            if core.encode_special_tokens:
                places = np.array([n for n, each in enumerate(f"{piece} ") if each != QUOTED])[places]
            ids += found.ids
            offsets.append(at + places)
            at += len(piece)
        return ids, np.concatenate(offsets)


def _is_shown(answer: Message, text: str) -> bool:
    """Return whether the text has all of an answer. Raise if the template ignores its tool calls."""
    for call in answer.get("tool_calls", ()):
        function = call.get("function", call) if isinstance(call, dict) else None
        if isinstance(function, dict) and str(function.get("name", "")) not in text:
            raise BadRecordError("calls a tool, which the chat template leaves out (dataset.template names another)")
    thoughts = (str(answer.get(key, "")) for key in ("reasoning_content", "reasoning", "thinking"))
    return all(part.strip() in text for part in (*re.split("</?think>", answer["content"]), *thoughts))


def _common(one: str, other: str) -> str:
    """Return the beginning that two texts share."""
    if one.startswith(other):
        return other
    return one[: bisect_left(range(len(other)), True, key=lambda last: not one.startswith(other[: last + 1]))]
