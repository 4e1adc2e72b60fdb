"""Store and backend fixtures."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from revstore.interfaces.backend import Backend
from revstore_member.state.mvcc.store import Store
from tests.plugins.member.state.mvcc.harness import MakeBackend
from tests.support.metered import Meter
from tests.support.store import memory_store
from tests.support.stores.backends import open_backend


@pytest.fixture(params=["memory", "lmdb", "rocksdb"])
def make_backend(request: pytest.FixtureRequest, tmp_path: Path) -> MakeBackend:
    """Return a function that (re)opens the backend under test."""
    return lambda: open_backend(request.param, tmp_path)


@pytest.fixture
def backend(make_backend: MakeBackend) -> Iterator[Backend]:
    with closing(make_backend()) as backend:
        yield backend


@pytest.fixture
def store() -> Store:
    return memory_store()


@pytest.fixture
def meter(monkeypatch: pytest.MonkeyPatch) -> Meter:
    return Meter(monkeypatch)
