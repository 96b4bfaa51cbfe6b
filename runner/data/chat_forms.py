"""Turn a record of any usual form into a chat: messages, ShareGPT, prompt and completion, or Alpaca's fields.

The case of keys does not matter, and each record may have a `system` prompt.

- `messages` is a list of `role` and `content`. `tools` and `tool_calls` reach the template. An answer with `"weight":
  0` is not trained.
- ShareGPT's `conversations` is a list of `from` and `value`.
- `prompt` and `completion` are texts or lists of messages. Only the completion is trained. `question` and `answer` work
  too. Without a template, the completion follows its prompt directly.
- Alpaca has `instruction`, `output`, and optionally `input`, which follows the instruction after an empty line.
"""

import ast
import contextlib
import json
import re
import reprlib
import warnings
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

LISTS = ("messages", "conversations", "conversation")
PAIRS = (
    *(("instruction", "output"), ("instruction", "response"), ("prompt", "completion"), ("prompt", "response")),
    *(("question", "answer"), ("question", "response"), ("query", "response"), ("prompt", "output")),
    ("input", "output"),
)
FORMS = "messages, conversations, prompt and completion, or instruction and output"
ROLES = {
    **dict.fromkeys(("user", "human"), "user"),
    **dict.fromkeys(("assistant", "gpt", "chatgpt", "bot", "model", "bard", "bing", "function_call"), "assistant"),
    **dict.fromkeys(("system", "developer"), "system"),
    **dict.fromkeys(("tool", "function", "observation", "ipython"), "tool"),
}
Message = dict[str, Any]


class Chat(NamedTuple):
    messages: list[Message]
    answers: list[int]  # the numbers of the messages that are trained
    options: dict[str, Any]  # further arguments of the template, such as its tools
    is_pair: bool = False  # a prompt and its completion as two texts, which need no template


class BadRecordError(ValueError):
    """Its text completes the sentence "The record ..."."""


def folded(name: object) -> str:
    return str(name).strip().casefold()


def form_of(names: Iterable[object]) -> tuple[str, ...] | None:
    """Return the keys that hold the chat of a record with these names, or None."""
    found = {*map(folded, names)}
    return next((keys for keys in (*((key,) for key in LISTS), *PAIRS) if found.issuperset(keys)), None)


def chat_of(record: Any, column: str | None = None) -> Chat:
    """Read a record. `column` may name its list of messages."""
    if isinstance(record, list):
        record = {LISTS[0]: record}
    if not isinstance(record, Mapping):
        raise BadRecordError(f"is {reprlib.repr(record)}, but must have {FORMS}")
    given = {folded(key): value for key, value in record.items()}
    fields = {key: value for key, value in given.items() if value is not None and value == value and value != ""}
    keys = (folded(column),) if column and folded(column) in given else form_of(fields) or form_of(given)
    if keys is None:
        raise BadRecordError(f"has {', '.join(map(repr, record)) or 'no keys'}, but must have {FORMS}")
    system = _text(fields.get("system", fields.get("system_prompt")))
    if len(keys) == 1:
        before, rest = list[Message](), _messages(fields.get(keys[0], []), keys[0])
        if "prompt" in fields and not any(each["role"] == "user" for each in rest):  # as in preference data
            before = _pair(fields, "prompt", "")[0]
    else:
        before, rest = _pair(fields, *keys)
    if system and not any(each["role"] == "system" for each in (*before, *rest)):
        before = [{"role": "system", "content": system}, *before]
    messages = [*before, *rest]
    is_wanted = [each.pop("weight", 1) not in (0, "0") for each in messages]
    answers = [at for at in range(len(before), len(messages)) if is_wanted[at] and _is_answer(messages[at])]
    options = _parsed(fields.get("chat_template_kwargs", {}), "chat_template_kwargs", dict)
    if tools := _parsed(fields.get("tools", []), "tools", list):
        options = options | {"tools": [*map(_wrapped, tools)]}
    is_pair = keys[0] == "prompt" and len(messages) == 2 and not isinstance(fields.get("prompt"), list)
    return Chat(messages, answers, options, is_pair)


def is_list_of_messages(value: Any) -> bool:
    """Return whether this is a list of messages. A text is one only if all of them are valid: it may be other JSON."""
    if isinstance(value, list):
        return bool(value) and all(isinstance(each, dict) and {"role", "from"} & {*map(folded, each)} for each in value)
    with contextlib.suppress(BadRecordError):
        return bool(_messages(value, ""))
    return False


def _is_answer(message: Message) -> bool:
    return message["role"] == "assistant" and bool(message["content"].strip() or message.get("tool_calls"))


def _pair(fields: dict[str, Any], question: str, answer: str) -> tuple[list[Message], list[Message]]:
    """Return the messages of the prompt and those of the completion."""
    asked, answered = fields.get(question), fields.get(answer)
    if is_list_of_messages(asked):
        before = _messages(asked, question)
    else:
        more = fields.get("input", fields.get("context")) if question != "input" else None
        before = []
        for turn in _parsed(fields.get("history", []), "history", list):
            if not isinstance(turn, list) or len(turn) != 2:
                raise BadRecordError(f"has {reprlib.repr(turn)} in its history, which must hold pairs of texts")
            before += [{"role": "user", "content": _text(turn[0])}, {"role": "assistant", "content": _text(turn[1])}]
        before.append({"role": "user", "content": "\n\n".join(filter(str.strip, (_text(asked), _text(more))))})
    if isinstance(answered, dict) and is_list_of_messages([answered]):
        answered = [answered]
    after = _messages(answered, answer) if is_list_of_messages(answered) else []
    if after and (isinstance(answered, list) or after[0]["role"] == "assistant"):
        return before, after
    return before, [{"role": "assistant", "content": _text(answered)}]


def _messages(value: Any, key: str) -> list[Message]:
    return [_message(each, number) for number, each in enumerate(_parsed(value, key, list), start=1)]


def _message(given: Any, number: int) -> Message:
    if not isinstance(given, dict):
        raise BadRecordError(f"has {reprlib.repr(given)} as its message {number}, which must have a role and a content")
    names = {"from": "role", "value": "content"}
    message = {names.get(folded(key), folded(key)): value for key, value in given.items() if value is not None}
    if (role := folded(message.get("role"))) not in ROLES:
        found = f"the role {reprlib.repr(message['role'])}" if "role" in message else "no role"
        raise BadRecordError(f"has {found} in its message {number}; the roles are system, user, assistant and tool")
    if role == "function_call":
        called = message.pop("content", "")
        called = _parsed(called, role, list if str(called).lstrip().startswith("[") else dict)
        message["tool_calls"] = [*map(_wrapped, called if isinstance(called, list) else [called])]
    if not {"content", "tool_calls"} & message.keys():
        raise BadRecordError(f"has no content in its message {number}")
    if calls := message.pop("tool_calls", None):
        message["tool_calls"] = [*map(_call, _parsed(calls, "tool_calls", list))]
    return message | {"role": ROLES[role], "content": _text(message.get("content"))}


def _wrapped(function: Any) -> Any:
    """Put a bare tool or call into the form that templates expect."""
    return {"type": "function", "function": function} if isinstance(function, dict) and "name" in function else function


def with_arguments_as_text(message: Message) -> Message:
    """Undo `_call`, for the few templates that want a text."""
    calls = [
        call | {"function": call["function"] | {"arguments": json.dumps(call["function"].get("arguments", {}))}}
        for call in message.get("tool_calls", ())
        if isinstance(call, dict) and isinstance(call.get("function"), dict)
    ]
    return message | {"tool_calls": calls} if calls else message


def _call(call: Any) -> Any:
    """Parse a call's arguments. OpenAI's files have them as a text, but templates expect an object."""
    function = call.get("function") if isinstance(call, dict) else None
    if not isinstance(function, dict) or not isinstance(function.get("arguments"), str):
        return call
    return call | {"function": function | {"arguments": _parsed(function["arguments"] or {}, "arguments", dict)}}


def _text(value: Any) -> str:
    if value is None or type(value) in (int, float):
        return "" if value is None else str(value)
    if isinstance(value, list) and all(isinstance(each, dict) and "type" in each for each in value):
        if others := [each["type"] for each in value if each["type"] != "text"]:
            raise BadRecordError(f"has a part of the type {reprlib.repr(others[0])}, but only text can be trained")
        return "".join(_text(each.get("text")) for each in value)
    if not isinstance(value, str):
        raise BadRecordError(f"has {reprlib.repr(value)} where a text belongs")
    if re.search("[\ud800-\udfff]", value):
        raise BadRecordError("has half of a surrogate pair, which is no character")
    return value.replace("\r\n", "\n").replace("\r", "\n")


def _parsed(value: Any, key: str, kind: type) -> Any:
    """Return a list or a dict. A table's cell holds it as JSON, or as Python or NumPy print it."""
    found = value
    if isinstance(value, str) and value.lstrip().startswith(("[", "{")):
        with contextlib.suppress(ValueError, SyntaxError, TypeError, RecursionError, MemoryError):
            found = _literal(value.strip())
    if not isinstance(found, kind):
        wanted = "a list" if kind is list else "an object"
        raise BadRecordError(f"has {reprlib.repr(value)} as its {key}, which must be {wanted} in valid JSON")
    return found


def _literal(text: str) -> Any:
    try:
        return json.loads(text, strict=False)
    except ValueError:
        with warnings.catch_warnings(action="ignore"):  # of unknown escapes
            return ast.literal_eval(re.sub(r"\}\n +\{", "}, {", text))  # NumPy prints no commas
