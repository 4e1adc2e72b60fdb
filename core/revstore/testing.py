"""pytest fixtures; add ``pytest_plugins = ["revstore.testing"]`` to conftest.py."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import revstore


@pytest.fixture
def revstore_store() -> Iterator[revstore.Store]:
    """An empty store that is discarded after the test."""
    with revstore.open(":memory:") as store:
        yield store
