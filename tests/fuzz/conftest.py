"""Server fixtures for the fuzz tests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.fuzz.target import Target, start_target

GROWTH_BYTES_MAX = 200 * 1024**2


@contextmanager
def checked_target(folder: Path) -> Iterator[Target]:
    """Yield a server, then check its memory growth and its recovery from a kill."""
    with start_target(folder) as target:
        before = target.memory_bytes()
        yield target
        grown = target.memory_bytes() - before
        assert grown < GROWTH_BYTES_MAX, (
            f"{grown} bytes more after {target.calls} calls"
        )
        target.check_recovery()


@pytest.fixture
def target(tmp_path: Path) -> Iterator[Target]:
    """A server for one test."""
    with checked_target(tmp_path) as target:
        yield target


@pytest.fixture(scope="module")
def shared_target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    """A server for all tests of a module."""
    with checked_target(tmp_path_factory.mktemp("fuzz")) as target:
        yield target
