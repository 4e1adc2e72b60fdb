"""The fixtures of ``revstore.testing``."""

import asyncio

import pytest

import revstore
from revstore.errors import Unavailable, UsageError
from revstore.recipes import AsyncLock
from revstore.testing import TemporaryServer


def keys(store):
    return [pair.key for pair in store.range()]


def test_async_store_serves_any_loop(revstore_async_store):
    """The fixture does not depend on how a test gets its event loop."""
    asyncio.run(revstore_async_store.put("a", "1"))
    assert asyncio.run(revstore_async_store.get("a")).value == b"1"


def test_expire_leases(revstore_store, revstore_expire_leases):
    """Leases and deadlines end by their key, by their time, or all together."""
    store = revstore_store
    store.put("plain", "")
    store.put_many({"soon/1": "", "soon/2": ""}, ttl_s=600)
    store.put("late", "", ttl_s=7200)
    leases = {name: store.lease(3600, keep=True) for name in "ab"}
    for name, lease in leases.items():
        store.put(name, "", lease=lease)
    revstore_expire_leases(store, "a")
    assert (leases["a"].lost, leases["b"].lost) == (True, False)
    revstore_expire_leases(store, within_s=700)
    assert keys(store) == [b"b", b"late", b"plain"]
    revstore_expire_leases(store)
    assert keys(store) == [b"plain"]
    with pytest.raises(UsageError, match="no key 'plain' with a lease"):
        revstore_expire_leases(store, "plain")


async def test_expire_leases_with_asyncio(revstore_async_store, revstore_expire_leases):
    """The holder of a lock knows of the loss at once."""
    held = await AsyncLock(revstore_async_store, "lock", ttl_s=3600).take()
    await revstore_expire_leases(revstore_async_store)
    assert held.lost
    assert await revstore_async_store.count() == 0


@pytest.mark.slow
def test_server(monkeypatch, request, revstore_expire_leases):
    """It ignores the environment's settings, and keeps its URL and data in a crash."""
    monkeypatch.setenv("REVSTORE_BACKEND", "none-such")
    server = request.getfixturevalue("revstore_server")
    with revstore.connect(server.url, timeout_s=60) as client:
        client.put("a", "1")
        client.put("b", "1", ttl_s=3600)
        server.kill()
        server.start()
        assert keys(client) == [b"a", b"b"]
        revstore_expire_leases(client)
        assert keys(client) == [b"a"]


@pytest.mark.slow
@pytest.mark.long
def test_server_that_cannot_start(tmp_path):
    """The error has the server's own message."""
    (tmp_path / "data").write_text("")
    with pytest.raises(Unavailable, match=r"did not start:\n.*data"):
        TemporaryServer(tmp_path).start()
