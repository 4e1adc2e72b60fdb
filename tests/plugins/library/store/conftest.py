"""Fixtures that open every kind of store, with both APIs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import pytest

import revstore
from revstore.aio import AsyncStore
from tests.plugins.library.store.stores import Open, call_in_thread
from tests.support.etcd import NO_TOOLS, start_etcd, tool
from tests.support.library import serve
from tests.support.sharer import Sharer

KINDS = product(
    ("embedded", "owner", "attached", "process", "http", "tcp", "etcd"),
    ("sync", "asyncio"),
)


@pytest.fixture(scope="session")
def server_urls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    with serve(tmp_path_factory.mktemp("server")) as urls:
        yield urls


@pytest.fixture(scope="session")
def etcd_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start etcd 3.7."""
    binary = tool("etcd")
    if binary is None:
        pytest.skip(NO_TOOLS)
    folder = tmp_path_factory.mktemp("etcd") / "data"
    with start_etcd(folder, binary=binary, unsafe_no_fsync="true") as etcd:
        yield etcd.url


@pytest.fixture(scope="session")
def owned_path(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The directory of a shared store that another process owns."""
    path = tmp_path_factory.mktemp("shared") / "data"
    with Sharer(path):
        yield path


# Its threads open files now and then, which would upset tests that count descriptors.
@pytest.fixture(scope="package")
def served_path(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The directory of a shared store whose owner process keeps running."""
    path = tmp_path_factory.mktemp("process") / "data"
    with revstore.open(path, shared="process"):
        yield path


@pytest.fixture(params=list(KINDS), ids="-".join)
def open_store(request: pytest.FixtureRequest, tmp_path: Path) -> Open:
    """Return a function that opens the same store each time."""
    kind, api = request.param
    module: Any = revstore.aio if api == "asyncio" else revstore
    if kind == "embedded":
        opener = partial(module.open, tmp_path / "data")
    elif kind == "owner":
        opener = partial(module.open, tmp_path / "data", shared=True)
    elif kind == "attached":
        opener = partial(
            module.open, request.getfixturevalue("owned_path"), shared=True
        )
    elif kind == "process":
        opener = partial(
            module.open, request.getfixturevalue("served_path"), shared="process"
        )
    elif kind == "etcd":
        opener = partial(module.connect, request.getfixturevalue("etcd_url"))
    else:
        opener = partial(module.connect, request.getfixturevalue("server_urls")[kind])
    return opener if api == "asyncio" else partial(call_in_thread, opener)


@pytest.fixture
def store(open_store: Open) -> AbstractAsyncContextManager[AsyncStore]:
    @asynccontextmanager
    async def open_empty() -> AsyncIterator[AsyncStore]:
        async with await open_store() as store:
            await store.delete(prefix="")
            yield store

    return open_empty()
