"""Finds the loops and the function around a line of a script's source."""

import ast
import linecache
from contextlib import suppress
from functools import cache

LOOPS = ast.For, ast.While, ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp


@cache
def blocks_around(file: str, line: int) -> list[ast.AST]:
    """Return the loops from the inside out, and then their function if they have one."""
    blocks: list[ast.AST] = []
    for node in ast.walk(_tree(file)):
        if isinstance(node, (*LOOPS, ast.FunctionDef)) and node.lineno <= line <= (node.end_lineno or 0):
            blocks = [node] if isinstance(node, ast.FunctionDef) else [node, *blocks]
    return blocks


def function_at(file: str, line: int) -> ast.FunctionDef | None:
    """Return the function that begins at this line, with any decorators."""
    found = (each for each in ast.walk(_tree(file)) if isinstance(each, ast.FunctionDef))
    return next(
        (each for each in found if (each.decorator_list[0] if each.decorator_list else each).lineno == line), None
    )


@cache
def _tree(file: str) -> ast.AST:
    with suppress(SyntaxError, ValueError):
        return ast.parse("".join(linecache.getlines(file)))
    return ast.Pass()
