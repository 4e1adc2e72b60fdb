"""The repository's root and files. Tools import this without any dependency."""

from __future__ import annotations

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


def packages() -> list[Path]:
    """Return the top-level packages."""
    markers = (REPOSITORY.glob(f"{root}/*/__init__.py") for root in ROOTS)
    return sorted(path.parent for paths in markers for path in paths)


def _walk(root: str) -> list[Path]:
    files = filter(Path.is_file, (REPOSITORY / root).rglob("*"))
    return [path for path in files if not {".pyc", ".so"} & set(path.suffixes)]


def relative(path: Path) -> str:
    """Return the path relative to the repository root."""
    return path.relative_to(REPOSITORY).as_posix()
