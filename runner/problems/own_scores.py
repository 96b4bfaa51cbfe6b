"""A user's scores, `problem.scores`: a function that each evaluation calls."""

import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from distsgd.core.conf.build import build, check_options, locate, parameters_of
from distsgd.runner.errors import RunFailedError, require
from distsgd.runner.problems.users_errors import refusing

KEY = "problem.scores"
GIVEN = ("model", "test", "train", "client")
Scores = dict[str, float]


class OwnScores:
    """Calls a function, or an instance of a class, with those of `GIVEN` that it takes.

    The node's other keys are the arguments of the function or the class.
    """

    def __init__(self, node: Mapping[str, Any]) -> None:
        self.name = str(node.get("_target_"))
        self.call: Callable[..., Any] = locate(node.get("_target_"), KEY)
        options = {name: value for name, value in node.items() if name != "_target_"}
        if inspect.isclass(self.call):
            with refusing(KEY, self.name, "cannot be built"):
                self.call, options = build(node, KEY), {}
            require(callable(self.call), KEY, self.name, "cannot be called", "give the class a method __call__")
        self._combine = getattr(self.call, "combine", None)
        check_options(self.call, options, KEY, 0, GIVEN)
        parameters = parameters_of(self.call)
        self.takes = [name for name in GIVEN if name in parameters]
        for name, each in parameters.items():
            is_needed = each.default is each.empty and each.kind not in (each.VAR_KEYWORD, each.VAR_POSITIONAL)
            remedy = f"evaluations fill in {', '.join(GIVEN)}; rename it, or set {KEY}.{name}"
            require(not is_needed or name in (*GIVEN, *options), KEY, self.name, f"needs the argument {name}", remedy)
        self.call = partial(self.call, **options)

    @property
    def is_by_client(self) -> bool:
        return "client" in self.takes

    def __call__(self, **given: Any) -> Scores:
        return self._numbers(self.call(**{name: given[name] for name in self.takes}))

    def combined(self, scores: Sequence[Scores], samples: Sequence[int]) -> Scores:
        """Return what the user's `combine` makes of the clients' scores, or else their means, weighted by samples."""
        if self._combine is not None:
            return self._numbers(self._combine([*scores]))
        means = {}
        for name in dict.fromkeys(name for own in scores for name in own):
            pairs = [(own[name], count) for own, count in zip(scores, samples, strict=True) if name in own]
            means[name] = sum(value * count for value, count in pairs) / sum(count for _, count in pairs)
        return means

    def _numbers(self, returned: Any) -> Scores:
        """A single number gets the name of the function."""
        named = returned if isinstance(returned, Mapping) else {self.name.rpartition(".")[2]: returned}
        try:
            return {str(name): _number(value) for name, value in named.items()}
        except (TypeError, ValueError, RuntimeError) as error:
            problem = f"must return a number, or a dict of names and numbers, but returns {returned!r:.100}"
            raise RunFailedError(f"{KEY}={self.name}: {problem}") from error


def _number(value: Any) -> float:
    return math.fsum([value.item() if hasattr(value, "item") else value])  # unlike `float`, it refuses a text
