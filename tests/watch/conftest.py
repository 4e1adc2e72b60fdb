"""Stores and members; everything else is in ``support``."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.watch.support import History, MakeMember, Member


@pytest.fixture
def history() -> Iterator[History]:
    """An empty store."""
    store = History()
    yield store
    store.close()


@pytest.fixture
def member(history: History) -> Member:
    """A member with an empty store."""
    return Member(history)


@pytest.fixture
def make_member(history: History) -> MakeMember:
    """Return a factory for members with custom options."""
    return lambda options: Member(history, options)
