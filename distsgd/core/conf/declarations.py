"""Read class attributes in algorithms/ from the source text, because importing a method takes seconds to load torch."""

import ast
import contextlib
import re
from functools import cache
from pathlib import Path
from typing import Any


@cache
def declared(attribute: str) -> dict[str, Any]:
    """Return an attribute's values by `_target_`, for the classes whose own body sets it to a literal.

    >>> declared("sends")["distsgd.algorithms.allreduce.AllReduce"]
    {'gradients'}
    """
    assignment = re.compile(rf"\n    {attribute}(?:: [^=\n]+)? = (?:frozenset\()?(\{{[^}}]*\}}|.*)")
    root, values = Path(__file__).parents[2], {}
    for path in root.glob("algorithms/**/[a-zA-Z]*.py"):
        module = ".".join(path.relative_to(root).with_suffix("").parts)
        for body in path.read_text("utf-8", "replace").split("\nclass ")[1:]:
            if match := assignment.search(body):
                name = re.split(r"\W", body, maxsplit=1)[0]
                with contextlib.suppress(ValueError, SyntaxError):  # not a literal
                    values[f"distsgd.{module}.{name}"] = ast.literal_eval(match[1])
    return values
