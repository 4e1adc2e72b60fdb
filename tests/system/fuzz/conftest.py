"""Server fixtures for the fuzz tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.system.fuzz.target import Target, start_target

GROWTH_BYTES_MAX = 200 * 1024**2


def _checked_target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    """Yield a server, then check its memory growth and its crash recovery."""
    with start_target(tmp_path_factory.mktemp("fuzz")) as target:
        before = target.memory_bytes()
        yield target
        assert target.memory_bytes() - before < GROWTH_BYTES_MAX
        target.check_recovery()


target = pytest.fixture(_checked_target, name="target")
shared_target = pytest.fixture(_checked_target, name="shared_target", scope="module")
