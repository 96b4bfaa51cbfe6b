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


@cache
def _tree(file: str) -> ast.AST:
    with suppress(SyntaxError, ValueError):
        return ast.parse("".join(linecache.getlines(file)))
    return ast.Pass()
