"""File listings for the tidy tests."""

from __future__ import annotations

import ast
import subprocess
from functools import cache
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
ROOTS = ("core", "plugins", "backends", "transports", "conformance")


@cache
def tracked() -> tuple[Path, ...]:
    """Return the files known to git, or those on disk if git is unavailable."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    try:
        listed = subprocess.run(
            command, cwd=REPOSITORY, capture_output=True, check=True, text=True
        ).stdout
    except (OSError, subprocess.CalledProcessError):
        roots = (*ROOTS, "tests", "docs", "examples", ".github", ".ci")
        paths = [path for root in roots for path in _walk(root)]
        return tuple(sorted([*paths, *filter(Path.is_file, REPOSITORY.iterdir())]))
    names = sorted(name for name in listed.split("\0") if name)
    return tuple(path for name in names if (path := REPOSITORY / name).is_file())


def _walk(root: str) -> list[Path]:
    files = filter(Path.is_file, (REPOSITORY / root).rglob("*"))
    return [path for path in files if not {".pyc", ".so"} & set(path.suffixes)]


def relative(path: Path) -> str:
    """Return the path relative to the repository root."""
    return path.relative_to(REPOSITORY).as_posix()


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


def packages() -> list[Path]:
    """Return the importable packages in the source roots."""
    return sorted(
        directory
        for root in ROOTS
        for directory in (REPOSITORY / root).iterdir()
        if (directory / "__init__.py").exists()
    )
