"""A lessor over the real store, with a manual clock."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.lease.support import Leases


@pytest.fixture
def leases() -> Iterator[Leases]:
    """A primary without leases."""
    leases = Leases()
    leases.lessor.promote(0)
    yield leases
    leases.store.close()


@pytest.fixture
def checkpointed() -> Iterator[Leases]:
    """A primary that checkpoints."""
    leases = Leases(checkpoints=True)
    leases.lessor.promote(0)
    yield leases
    leases.store.close()
