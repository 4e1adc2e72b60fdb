"""Fixtures for the crash tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

TMPFS_ROOT = Path("/dev/shm")


@pytest.fixture
def tmpfs_path(tmp_path: Path) -> Iterator[Path]:
    """A directory on tmpfs if available, for tests that need no real disk."""
    if not TMPFS_ROOT.is_dir():
        yield tmp_path
        return
    with TemporaryDirectory(dir=TMPFS_ROOT, prefix="revstore-") as path:
        yield Path(path)
