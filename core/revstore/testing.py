"""pytest fixtures: put ``pytest_plugins = ["revstore.testing"]`` into conftest.py."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import revstore


@pytest.fixture
def revstore_store() -> Iterator[revstore.Store]:
    """An empty store, which is gone after the test."""
    with revstore.open(":memory:") as store:
        yield store
