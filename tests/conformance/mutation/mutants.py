"""Generates mutants of a plugin's source: copies with one small fault each."""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Callable, Iterator
from copy import copy
from functools import partial
from textwrap import shorten
from typing import NamedTuple

OPERATORS: dict[type[ast.AST], tuple[type[ast.AST], ...]] = {
    ast.Lt: (ast.LtE,),
    ast.LtE: (ast.Lt,),
    ast.Gt: (ast.GtE,),
    ast.GtE: (ast.Gt,),
    ast.Add: (ast.Sub,),
    ast.Sub: (ast.Add,),
}
SQL = {
    " >= ": " > ",
    " > ": " >= ",
    " < ": " <= ",
    " <= ": " < ",
    "k = ": "k >= ",
    "OR REPLACE": "OR IGNORE",
    " ORDER BY k$": "",
    "^>=$": ">",
    "^>$": ">=",
    "^DESC$": "ASC",
    "^FULL$": "NORMAL",
    "^NORMAL$": "OFF",
    "=WAL": "=MEMORY",
    " IMMEDIATE": "",
    " IF NOT EXISTS": "",
}
"""Patterns in string literals, and their replacements. The results are valid SQL."""
NAMES = {
    "StorageError": "RuntimeError",
    "PoisonedError": "StorageError",
    "CorruptionError": "StorageError",
    "UsageError": "StorageError",
    "InvariantViolation": "StorageError",
    "min": "max",
}
STATEMENTS = (ast.Expr, ast.Assign, ast.AugAssign, ast.Raise, ast.Return, ast.Break)


class Mutant(NamedTuple):
    name: str
    """The function and the change; it stays the same when other code is edited."""
    render: Callable[[], str]

    @property
    def source(self) -> str:
        return self.render()


def mutants(source: str) -> list[Mutant]:
    """Return every mutant of a module, in source order."""
    tree, seen, result = ast.parse(source), Counter[str](), []
    for scope, parent, field, position, node in _walk(tree, ""):
        for replacement in _replacements(node, parent):
            name = f"{scope}: {_text(node)} => {_text(replacement)}"
            if isinstance(node, ast.Constant | ast.Name):
                name += f" in {_text(parent)}"
            seen[name] += 1
            suffix = f" ({seen[name]})" if seen[name] > 1 else ""
            place = (parent, field, position)
            render = partial(_render, tree, place, node, replacement)
            result.append(Mutant(name + suffix, render))
    return result


def _render(
    tree: ast.AST, place: tuple[ast.AST, str, int | None], old: ast.AST, new: ast.AST
) -> str:
    _put(*place, new)
    source = ast.unparse(tree)
    _put(*place, old)
    return source


def _walk(
    parent: ast.AST, scope: str
) -> Iterator[tuple[str, ast.AST, str, int | None, ast.AST]]:
    """Yield each node with its place, except for annotations and error messages."""
    if isinstance(parent, ast.ClassDef | ast.FunctionDef):
        scope = f"{scope}.{parent.name}".lstrip(".")
    for field, value in ast.iter_fields(parent):
        if field in ("annotation", "returns"):
            continue
        items = enumerate(value) if isinstance(value, list) else [(None, value)]
        for position, node in list(items):
            if isinstance(node, ast.AST) and not _is_docstring(node):
                if scope:
                    yield scope, parent, field, position, node
                if not isinstance(node, ast.Raise):
                    yield from _walk(node, scope)
                elif isinstance(node.exc, ast.Call):
                    yield scope, node.exc, "func", None, node.exc.func


def _replacements(node: ast.AST, parent: ast.AST) -> Iterator[ast.AST]:
    if isinstance(node, STATEMENTS) and not isinstance(parent, ast.ClassDef):
        yield ast.Pass()
    if isinstance(parent, ast.If | ast.IfExp) and node is parent.test:
        yield from (ast.Constant(True), ast.Constant(False))
    match node:
        case ast.With():
            yield ast.If(ast.Constant(True), node.body, [])
        case ast.BoolOp():
            yield from node.values
        case ast.Compare():
            for n, old in enumerate(node.ops):
                for new in OPERATORS.get(type(old), ()):
                    yield _changed(node, ops=[*node.ops[:n], new(), *node.ops[n + 1 :]])
        case ast.BinOp() | ast.AugAssign():
            yield from (
                _changed(node, op=op()) for op in OPERATORS.get(type(node.op), ())
            )
        case ast.Constant(value=bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(value=int(value)):
            yield ast.Constant(0 if value == 1 else value + 1)
        case ast.Constant(value=str(value)):
            for pattern, text in SQL.items():
                if re.search(pattern, value):
                    yield ast.Constant(re.sub(pattern, text, value, count=1))
        case ast.Name(id=name) if name in NAMES and isinstance(parent, ast.Call):
            yield ast.Name(NAMES[name])


def _changed(node: ast.AST, **fields: object) -> ast.AST:
    result = copy(node)
    vars(result).update(fields)
    return result


def _put(parent: ast.AST, field: str, position: int | None, node: ast.AST) -> None:
    if position is None:
        setattr(parent, field, node)
    else:
        getattr(parent, field)[position] = node


def _is_docstring(node: ast.AST) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def _text(node: ast.AST) -> str:
    return shorten(ast.unparse(node).partition("\n")[0], 70, placeholder="...")
