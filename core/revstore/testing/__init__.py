"""pytest fixtures; add ``pytest_plugins = ["revstore.testing"]`` to conftest.py.

None of them is a coroutine, so they work with any plugin that runs asyncio tests.
A test may import this module before pytest loads it, hence PYTEST_DONT_REWRITE.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

import revstore
from revstore.testing.leases import ExpireLeases
from revstore.testing.server import TemporaryServer

__all__ = [
    "ExpireLeases",
    "TemporaryServer",
    "revstore_async_store",
    "revstore_expire_leases",
    "revstore_server",
    "revstore_store",
]


@pytest.fixture
def revstore_store() -> Iterator[revstore.Store]:
    """An empty store that is discarded after the test."""
    with revstore.open(":memory:") as store:
        yield store


@pytest.fixture
def revstore_async_store() -> Iterator[revstore.aio.AsyncStore]:
    """Like ``revstore_store``, for asyncio; any event loop can use it."""
    # With a factory, the runner leaves the thread's current loop alone.
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        store = runner.run(_open_async())
        try:
            yield store
        finally:
            runner.run(store.close())


async def _open_async() -> revstore.aio.AsyncStore:
    return await revstore.aio.open(":memory:")


@pytest.fixture
def revstore_server(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[TemporaryServer]:
    """An empty server in a process of its own; connect to its ``url``."""
    server = TemporaryServer(tmp_path_factory.mktemp("revstore"))
    try:
        server.start()
        yield server
    finally:
        server.kill()


@pytest.fixture
def revstore_expire_leases() -> ExpireLeases:
    """A function that lets a store's leases expire now."""
    return ExpireLeases()
