"""Compare with etcd on watch cases that random runs rarely reach."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest

from revstore.proto import rpc_pb2 as rpc
from tests.support.differential.ops import PROGRESS, create_watch
from tests.support.differential.recorder import WatcherRecord, WatchRecorder, until
from tests.support.differential.sides import Side
from tests.support.etcd import needs_etcd, start_etcd
from tests.support.server import start_server

REQUEST_BYTES = 65_536
MESSAGE_BYTES = REQUEST_BYTES + 512 * 1024
"""The size at which etcd starts to fragment responses."""

pytestmark = [
    pytest.mark.etcd,
    pytest.mark.slow,
    needs_etcd,
]

Scenario = Callable[[Side], Coroutine[Any, Any, Any]]


RunOnBoth = Callable[[Scenario], list[Any]]


@pytest.fixture(scope="module")
def run_on_both(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunOnBoth]:
    """Yield a function that returns a scenario's results on etcd and revstore."""

    async def run(scenario: Scenario) -> list[Any]:
        sides = [Side(etcd), Side(revstore)]
        try:
            return await asyncio.gather(*map(scenario, sides))
        finally:
            for side in sides:
                await side.close()

    path = tmp_path_factory.mktemp("watches")
    flags: dict[str, Any] = {"max_request_bytes": REQUEST_BYTES}
    with (
        start_etcd(path / "etcd", **flags) as etcd,
        start_server("lmdb", path / "revstore", **flags) as revstore,
    ):
        yield lambda scenario: asyncio.run(run(scenario))


async def create(stream: WatchRecorder, **fields: Any) -> WatcherRecord:
    return await stream.create(create_watch(**fields))


async def put(side: Side, key: bytes, **fields: Any) -> int:
    """Put a key and return the revision."""
    response = await side.call("Put", rpc.PutRequest(key=key, **fields))
    return int(response.header.revision)


@pytest.mark.parametrize("fragment", [False, True])
def test_fragmentation(run_on_both: RunOnBoth, fragment: bool) -> None:
    """As in etcd, oversized history is fragmented only on request."""

    async def scenario(side: Side) -> Any:
        value = b"v" * 60_000
        revisions = [await put(side, b"k%d" % n, value=value) for n in range(24)]
        # revstore splits the puts between responses, but cannot split one revision.
        await side.call("DeleteRange", rpc.DeleteRangeRequest(key=b"k", range_end=b"l"))
        stream = await side.watch(0)
        span = {"key": b"\0", "range_end": b"\0", "start_revision": revisions[0]}
        record = await create(stream, **span, prev_kv=True, fragment=fragment)
        await until(lambda: len(record.events) == 48, "all history", stream)
        assert not record.problems or side.name == "etcd"
        assert bool(stream.fragments) == fragment, side.name
        if fragment:
            assert stream.largest < MESSAGE_BYTES + len(value), side.name
        return record.events

    etcd, revstore = run_on_both(scenario)
    assert etcd == revstore


@pytest.mark.parametrize("value_bytes", [10, 60_000])
def test_framing_of_concurrent_writes(run_on_both: RunOnBoth, value_bytes: int) -> None:
    """As in etcd, watchers that keep up get each revision in a response of its own."""

    async def scenario(side: Side) -> list[Any]:
        first = await put(side, b"framing") + 1
        records, streams = [], []
        for number, start in enumerate((0, first, first + 7)):
            streams.append(await side.watch(number))
            span = {"key": b"f/", "range_end": b"f0", "start_revision": start}
            records.append(await create(streams[-1], **span, prev_kv=True))
        writes = [put(side, b"f/%d" % n, value=bytes(value_bytes)) for n in range(60)]
        await asyncio.gather(*writes)
        deletion = rpc.DeleteRangeRequest(key=b"f/", range_end=b"f0")
        last = (await side.call("DeleteRange", deletion)).header.revision

        def have_all() -> bool:
            return all(
                r.events and r.events[-1].kv.mod_revision == last for r in records
            )

        await until(have_all, "the deletion", *streams)
        return [record.frames for record in records]

    etcd, revstore = run_on_both(scenario)
    assert etcd == revstore
    assert [len(frames) for frames in etcd] == [61, 61, 54]


def test_assigned_ids_skip_ids_in_use(run_on_both: RunOnBoth) -> None:
    """Server-assigned IDs count up, skipping those that the client chose."""

    async def scenario(side: Side) -> list[int]:
        stream = await side.watch(0)
        ids = (1, 0, 0, 3, 0, 2, 0, 0)
        return [(await create(stream, key=b"a", watch_id=n)).watch_id for n in ids]

    etcd, revstore = run_on_both(scenario)
    assert etcd == revstore
    assert etcd[:4] == [1, 0, 2, 3]


def test_compacted_watcher_id_can_be_reused(run_on_both: RunOnBoth) -> None:
    """The ID of a watcher canceled by compaction is reusable, unlike in etcd."""

    async def scenario(side: Side) -> bool:
        for _ in range(3):
            revision = await put(side, b"a")
        compact = rpc.CompactionRequest(revision=revision, physical=True)
        await side.call("Compact", compact)
        stream = await side.watch(0)
        await create(stream, key=b"a", watch_id=7, start_revision=2)
        await until(lambda: stream.records[0].canceled, "cancellation", stream)
        recreated = await create(stream, key=b"a", watch_id=7)
        return recreated.canceled

    assert run_on_both(scenario) == [True, False]


def test_progress_waits_for_a_future_watcher(run_on_both: RunOnBoth) -> None:
    """Progress is reported once every watcher has started; 3.4.23 did not wait."""

    async def scenario(side: Side) -> tuple[bool, int]:
        revision = await put(side, b"a")
        stream = await side.watch(0)
        await create(stream, key=b"b", start_revision=revision + 3)
        await stream.send(PROGRESS)
        await create(stream, key=b"c", watch_id=7)
        early = bool(stream.progress)
        for _ in range(3):
            revision = await put(side, b"a")
        await until(lambda: bool(stream.progress), "progress", stream)
        return early, revision - stream.progress[0].header.revision

    etcd, revstore = run_on_both(scenario)
    assert etcd == (True, 3)
    assert revstore[0] is False
    assert revstore[1] <= 1


def test_lease_expiry_deletes_its_keys(run_on_both: RunOnBoth) -> None:
    """As in etcd, expiry deletes a lease's keys in one revision, in key order."""

    async def scenario(side: Side) -> list[Any]:
        grant = rpc.LeaseGrantRequest(ID=5, TTL=1)
        granted = await side.call("LeaseGrant", grant)
        revisions = [await put(side, key, lease=5) for key in (b"c", b"a", b"b")]
        await put(side, b"d")
        stream = await side.watch(0)
        span = {"key": b"a", "range_end": b"z", "start_revision": revisions[0]}
        record = await create(stream, **span, prev_kv=True)
        await until(lambda: len(record.events) == 7, "the deletions", stream)
        ttl_info = await side.call(
            "LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=5, keys=True)
        )
        hashed = await side.call("HashKV", rpc.HashKVRequest())
        return [
            granted.TTL,
            record.events,
            ttl_info.TTL,
            ttl_info.grantedTTL,
            hashed.hash,
        ]

    etcd, revstore = run_on_both(scenario)
    assert etcd == revstore
    assert [event.kv.key for event in etcd[1][4:]] == [b"a", b"b", b"c"]
