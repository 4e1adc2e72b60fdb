"""File listings for the tidy tests."""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

from tests.support.repository import ROOTS, relative, tracked


@cache
def python_files() -> tuple[Path, ...]:
    """Return all hand-written Python files."""
    return tuple(
        path
        for path in tracked()
        if path.suffix == ".py" and not path.stem.endswith("_pb2")
    )


@cache
def source_files() -> tuple[Path, ...]:
    """Return the hand-written Python files in the packages, excluding tests."""
    return tuple(path for path in python_files() if relative(path).startswith(ROOTS))


@cache
def tree(path: Path) -> ast.Module:
    """Parse a file."""
    return ast.parse(path.read_text(encoding="utf-8"), str(path))
