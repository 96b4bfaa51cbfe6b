"""Reads the source of the loops in which the script is now, to see whether they train.

A loader must be shared out before its first batch. So it is too late to wait until that batch reaches `backward`.
"""

import ast
import dis
import inspect
import linecache
import re
import sys
import traceback
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, NamedTuple

from distsgd.core.source import LOOPS, blocks_around
from distsgd.core.variables import LIBRARIES, script_frames, variables

COUNTING = {"range", "trange", "zip", "islice"}
NOT_FOLLOWED = LIBRARIES | sys.stdlib_module_names | {"numpy", "wandb", "lightning", "lightning_fabric"}
SETS_RATE = "param_groups[...] ="  # among the names of code that assigns to them
NEW_LEAF = "requires_grad", "requires_grad_"
IN_TURNS = re.compile(r"\bbackward\b.*\bstep\b.*\bbackward\b")
DEPTH = 6  # of attributes and calls, as from self.run_batch to self.scaler.step
MOST_OBJECTS = 500
_KNOWN: dict[tuple[str, int, ast.AST], "Loop"] = {}


class Loop(NamedTuple):
    """A loop of the script, as seen from the line that is running."""

    names: frozenset[str]  # in its body, and in the functions that this may call
    counters: tuple[str, ...]  # what it raises with += 1
    sums: tuple[str, ...]  # what it raises by other amounts
    takes_epoch: bool  # it is like `for batch in loader`, and is asking for a batch
    passes: int | None  # if it goes over a range
    takes_turns: bool  # a step stands between two of its backward passes

    @property
    def trains(self) -> bool:
        return {"backward", "step"} <= self.names

    @property
    def needs_graph(self) -> bool:
        """Whether it may take gradients of its inputs, as for adversarial examples."""
        return "autograd" in self.names or ("grad" in self.names and not self.names.isdisjoint(NEW_LEAF))


def running_loops() -> Iterator[Loop]:
    """Yield the innermost first. Those of generators do not count, because they only pass batches on."""
    for frame in script_frames():
        code = frame.f_code
        is_computing = code.co_name == "<genexpr>" and "__iter__" not in code.co_qualname
        if code.co_flags & inspect.CO_GENERATOR and not is_computing:
            continue
        for node in (each for each in blocks_around(code.co_filename, frame.f_lineno) if isinstance(each, LOOPS)):
            key = code.co_filename, frame.f_lineno, node
            if key not in _KNOWN:
                _KNOWN[key] = _read(node, frame)
            yield _KNOWN[key]


def takes_one_batch() -> bool:
    """Return whether the script only looks at its loader, or draws a new order for each batch."""
    frames = (each for each in script_frames() if not each.f_code.co_flags & inspect.CO_GENERATOR)
    return any("next(iter(" in linecache.getline(each.f_code.co_filename, each.f_lineno) for each in frames)


def call_site() -> tuple[tuple[CodeType, int], ...]:
    return tuple((each.f_code, each.f_lineno) for each in script_frames())


def _read(node: ast.AST, frame: FrameType) -> Loop:
    scope = variables() | frame.f_globals | variables([frame])
    raised = [each for each in ast.walk(node) if isinstance(each, ast.AugAssign)]
    source = node.iter if isinstance(node, ast.For) else None
    is_asking = source is not None and frame.f_lineno <= (source.end_lineno or 0)
    attributes = sorted((each.lineno, each.attr) for each in ast.walk(node) if isinstance(each, ast.Attribute))
    return Loop(
        names=frozenset(_reached(_names_in(*getattr(node, "body", [node])), scope, frame)),
        counters=tuple(
            ast.unparse(each.target).rpartition(".")[2] for each in raised if ast.unparse(each.value) == "1"
        ),
        sums=tuple(ast.unparse(each.target) for each in raised if ast.unparse(each.value) != "1"),
        takes_epoch=source is not None and is_asking and COUNTING.isdisjoint(_names_in(source)),
        passes=_passes_of(source, scope) if source else None,
        takes_turns=bool(IN_TURNS.search(" ".join(name for _, name in attributes))),
    )


def _names_in(*nodes: ast.AST) -> set[str]:
    named = (each for node in nodes for each in ast.walk(node) if isinstance(each, ast.Name | ast.Attribute))
    names = {each.id if isinstance(each, ast.Name) else each.attr for each in named}
    names |= {
        each.arg for node in nodes for each in ast.walk(node) if isinstance(each, ast.keyword) and each.arg in NEW_LEAF
    }
    items = (each for node in nodes for each in ast.walk(node) if isinstance(each, ast.Subscript))
    sets_rate = "param_groups" in names and any(isinstance(each.ctx, ast.Store) for each in items)
    return names | {SETS_RATE} if sets_rate else names


def _passes_of(source: ast.AST, scope: dict[str, Any]) -> int | None:
    """Count from the start of a new training, also if the script has resumed. This runs no calls."""
    calls = [each for each in ast.walk(source) if isinstance(each, ast.Call)]
    if not (calls and ast.unparse(calls[-1].func).endswith("range") and 0 < len(calls[-1].args) < 3):
        return None
    with suppress(Exception):
        return max(1, int(eval(ast.unparse(calls[-1].args[-1]).removesuffix(" + 1"), dict(scope))))
    return None


def _reached(names: set[str], scope: dict[str, Any], frame: FrameType) -> set[str]:
    """Follow these names through the script's objects and functions, without running any of them."""
    callers = {each.f_code for each, _ in traceback.walk_stack(frame)}  # model.train() is not their train()
    found = {id(scope[name]): scope[name] for name in sorted(names) if name in scope}
    for _ in range(DEPTH):
        for value in [*found.values()][:MOST_OBJECTS]:
            if type(value) is FunctionType and _is_followed(value) and value.__code__ not in callers:
                names = names | _names_of(value.__code__)
            found |= {id(each): each for each in _parts_of(value, names, scope)}
    return names


def _parts_of(value: Any, names: set[str], scope: dict[str, Any]) -> Iterator[Any]:
    if type(value) is FunctionType:
        yield inspect.unwrap(value)
        for name in sorted(_names_of(value.__code__)) if _is_followed(value) else ():
            yield value.__globals__.get(name, scope.get(name))
        return
    wanted = names | {"__call__"}
    for owner in filter(_is_followed, (value, *type(value).__mro__)):
        with suppress(AttributeError, TypeError):
            yield from (each for name, each in object.__getattribute__(owner, "__dict__").items() if name in wanted)


def _is_followed(value: Any) -> bool:
    kind = type(value)
    if kind is ModuleType:
        module = value.__name__
    else:
        module = value.__module__ if issubclass(kind, (type, FunctionType)) else kind.__module__
    return str(module).partition(".")[0] not in NOT_FOLLOWED


@cache
def _names_of(code: CodeType) -> frozenset[str]:
    inner = (_names_of(each) for each in code.co_consts if isinstance(each, CodeType))
    sets_rate = "param_groups" in code.co_names and dis.opmap["STORE_SUBSCR"] in code.co_code[::2]
    return frozenset((*code.co_names, *code.co_freevars, *[SETS_RATE] * sets_rate)).union(*inner)
