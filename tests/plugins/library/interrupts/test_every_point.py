"""Injects an exception at every point in every call to an embedded store.

The same store is reused for every interrupt, as in a notebook whose cells are stopped
repeatedly. The store must keep working after each interrupt, and must contain every
acknowledged write when reopened.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import revstore
import revstore.aio
from revstore import ApiError, Compare, Get, Put
from revstore.aio import AsyncEmbeddedStore as AsyncStore
from tests.plugins.library.interrupts.points import Interrupt, Tracer, interrupted
from tests.support.library import get_value

BACKENDS = ("memory", "lmdb", "rocksdb")
OPTIONS: dict[str, Any] = {"wal_options": {"unsafe_no_fsync": True}}
"""These tests do not depend on fsync."""

pytestmark = [
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.timeout(600),
]


@pytest.fixture(autouse=True)
def ignore_interrupted_destructors(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Tolerate interrupts in destructors, which are reported but do not propagate.

    pytest would retain the exception, keeping the object alive.
    """
    monkeypatch.setattr(sys, "unraisablehook", lambda _: None)
    yield
    # An interrupt can leave an unstarted coroutine in a cycle. Its warning would fail
    # whichever test collects it.
    gc.collect()


Store = revstore.EmbeddedStore


def watch_once(store: Store) -> None:
    with store.watch("k", start_revision=2) as watcher:
        assert watcher.next_event() is not None


def lease_once(store: Store) -> None:
    with store.lease(60) as lease:
        lease.keep_alive()


def compact_once(store: Store) -> None:
    with suppress(ApiError):
        store.compact(store.revision)


CALLS: dict[str, Callable[[Store], Any]] = {
    "put": lambda store: store.put("k", "new", prev_kv=True),
    "put_many": lambda store: store.put_many([("k", "new"), ("l", "new")]),
    "delete": lambda store: store.delete("gone"),
    "txn": lambda store: store.txn(
        compare=[Compare.version("k", ">", 0)], success=[Put("k", "new"), Get(key="k")]
    ),
    "get": lambda store: store.get("k"),
    "get an old revision": lambda store: store.get("k", revision=2),
    "range": lambda store: list(store.range()),
    "count": lambda store: store.count(),
    "lease": lease_once,
    "watch": watch_once,
    "compact": compact_once,
    "hash_kv": lambda store: store.hash_kv(),
    "backup": lambda store: store.backup(f"{store._shell.directory}.db"),
    "sync": lambda store: store.sync(),
}


def test_injection_leaves_no_exception_behind() -> None:
    """No exception from an interrupted call becomes the context of a later one."""

    def call() -> None:
        try:
            raise ValueError
        except ValueError:
            return

    for at in count(1):
        if not interrupted(call, at):
            break
        assert sys.exception() is None


def check_durable(path: Path, number: int, location: str = "") -> None:
    with revstore.open(path, **OPTIONS) as store:
        assert get_value(store.get("acknowledged")) == b"%d" % number, location


def points(backend: str, long_run: bool) -> Iterator[int]:
    """Return every point in a long run, otherwise a different sample per backend."""
    if long_run:
        return count(1)
    return count(1 + BACKENDS.index(backend), 11)


@pytest.mark.slow
@pytest.mark.sample(every=4)
@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("name", CALLS)
def test_interrupted_call(
    tmp_path: Path, backend: str, name: str, long_run: bool
) -> None:
    """The store keeps working, and has every acknowledged write after reopening."""
    call = CALLS[name]
    store = revstore.open(tmp_path / "data", backend=backend, **OPTIONS)
    store.put("k", "old")
    # Keep lazy imports out of the traced call.
    call(store)
    # In a short run, the backends take turns.
    step = 1 if long_run else len(BACKENDS)
    for at in count(1 + BACKENDS.index(backend) % step, step):
        # Flushed rows are read from the engine, others from memory.
        if at % 2:
            store.sync()
        location = interrupted(lambda: call(store), at)
        assert store.put("acknowledged", str(at)).revision > 0, location
        assert get_value(store.get("acknowledged")) == b"%d" % at, location
        if not location:
            break
    assert at > 30
    store.close()
    check_durable(tmp_path / "data", at)


@pytest.mark.slow
@pytest.mark.sample("rocksdb")
@pytest.mark.parametrize("backend", BACKENDS)
def test_interrupted_close(tmp_path: Path, backend: str, long_run: bool) -> None:
    """Closing continues in the background; a second ``close`` waits for it."""
    for at in points(backend, long_run):
        store = revstore.open(tmp_path / "data", backend=backend, **OPTIONS)
        store.put("acknowledged", str(at))
        location = interrupted(store.close, at)
        if at % 2:
            store.close()
        else:
            # Reopening works even without a second ``close``.
            del store
        check_durable(tmp_path / "data", at, location)
        if not location:
            break
    assert at > 10


@pytest.mark.slow
@pytest.mark.sample("lmdb")
@pytest.mark.parametrize("backend", BACKENDS)
def test_interrupted_open(tmp_path: Path, backend: str, long_run: bool) -> None:
    """The directory is unlocked, and the next ``open`` succeeds."""
    path = tmp_path / "data"
    with revstore.open(path, backend=backend, **OPTIONS) as store:
        store.put("acknowledged", "1")
    for at in points(backend, long_run):
        location = interrupted(lambda: revstore.open(path, **OPTIONS), at, lines=True)
        check_durable(path, 1, location)
        if not location:
            break
    assert at > 30


@pytest.mark.slow
def test_interrupted_watcher_misses_no_events(tmp_path: Path) -> None:
    """Events arrive in order and exactly once, wherever a call was interrupted."""
    with revstore.open(tmp_path / "data", backend="memory", **OPTIONS) as store:
        watcher = store.watch()
        for at in count(1):
            store.put_many([("a", str(at)), ("b", str(at))])
            location = interrupted(watcher.next_event, at)
            seen = [] if location else [(b"a", at)]
            while len(seen) < 2:
                event = watcher.next_event(60)
                assert event is not None, location
                seen.append((event.key, int(event.value)))
            assert seen == [(b"a", at), (b"b", at)], location
            if not location:
                break
    assert at > 3


async def next_change(store: AsyncStore) -> None:
    async with store.watch("k", start_revision=2) as watcher:
        assert await watcher.next_event() is not None


async def all_rows(store: AsyncStore) -> None:
    assert [pair async for pair in store.range()]


async def lease(store: AsyncStore) -> None:
    async with await store.lease(60) as granted:
        await granted.keep_alive()


ASYNC_CALLS: dict[str, Callable[[AsyncStore], Coroutine[Any, Any, Any]]] = {
    "put": lambda store: store.put("k", "new", prev_kv=True),
    "txn": lambda store: store.txn(success=[Put("k", "new"), Get(key="k")]),
    "get": lambda store: store.get("k"),
    "range": all_rows,
    "lease": lease,
    "watch": next_change,
    "backup": lambda store: store.backup(f"{store._shell.directory}.db"),
    "sync": lambda store: store.sync(),
}


def interrupted_task(call: Callable[[], Coroutine[Any, Any, Any]], at: int) -> str:
    """Like ``interrupted``, but in a new event loop."""
    tracer = Tracer(at, lines=True)

    async def traced() -> None:
        tracer.start()
        try:
            await call()
        finally:
            sys.settrace(None)

    with suppress(Interrupt):
        asyncio.run(traced())
    return tracer.location


async def check(store: AsyncStore, number: int, location: str) -> None:
    """Check that the store still works in another event loop."""
    assert (await store.put("acknowledged", str(number))).revision > 0, location
    assert get_value(await store.get("acknowledged")) == b"%d" % number, location


@pytest.mark.slow
@pytest.mark.sample(every=4)
@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("name", ASYNC_CALLS)
def test_interrupted_task(tmp_path: Path, backend: str, name: str) -> None:
    """The store works in a second event loop, and can be closed from a third."""
    call = ASYNC_CALLS[name]

    async def open_store() -> AsyncStore:
        store: AsyncStore = await revstore.aio.open(
            tmp_path / "data", backend=backend, **OPTIONS
        )
        await store.put("k", "old")
        await call(store)
        return store

    store = asyncio.run(open_store())
    for at in count(1):
        location = interrupted_task(lambda: call(store), at)
        asyncio.run(check(store, at, location))
        if not location:
            break
    assert at > 10
    asyncio.run(store.close())
    check_durable(tmp_path / "data", at)
