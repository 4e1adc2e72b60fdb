"""Snapshot transfer with real event loops, threads and sockets."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from revstore.errors import TransportError
from revstore.interfaces.peers import OutgoingStream
from revstore.types import ApplyResult
from revstore_member.replica.peers.snapshot_streams import SnapshotStreams
from revstore_member.replica.settings import PluginChoice
from revstore_member.server.asyncio_shell import AsyncNode
from revstore_member.state.requests import MemberChange, MemberChangeKind
from tests.plugins.member.state.snapshot.support import assert_same_data, flip_bit
from tests.support.members.nodes import TIMEOUT_S, make_urls, open_node, put

pytestmark = pytest.mark.slow


class Pair(AsyncExitStack):
    """A leader with a purged log, and a member that joins it."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._urls = make_urls("leader", "joiner")
        self._path = path

    async def open(self, name: str, backend: str = "lmdb") -> AsyncNode:
        node = await open_node(
            self._path,
            name,
            {member: self._urls[member] for member in ("leader", name)},
            backend,
            wal=PluginChoice(
                "segment", {"segment_bytes": 4096, "unsafe_no_fsync": True}
            ),
            initial_cluster_state="new" if name == "leader" else "existing",
            snapshot_count=10,
            catchup_entries=10,
        )
        self.push_async_callback(node.close)
        return node

    async def leader(self, backend: str = "lmdb") -> AsyncNode:
        node = await self.open("leader", backend)
        for number in range(400):
            assert isinstance(await put(node, b"key/%06d" % number), ApplyResult)
        await until(lambda: node.replica.wal.first_index() > 10)
        done = asyncio.get_running_loop().create_future()
        change = MemberChange(MemberChangeKind.ADD, 0, self._urls["joiner"], True)
        node.replica.change_members(change, done.set_result)
        assert await done is None
        return node

    def snapshot_files(self) -> list[Path]:
        return list(self._path.glob("joiner/member/snapshot*"))


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110 - there is no event to wait on
            await asyncio.sleep(0.005)


async def assert_catches_up(leader: AsyncNode, joiner: AsyncNode) -> None:
    await until(lambda: joiner.replica.applied == leader.replica.applied)
    for node in (leader, joiner):
        done = asyncio.get_running_loop().create_future()
        node.replica.flusher.when_flushed(done.set_result)
        assert await done is None
    assert_same_data(leader.replica.backend, joiner.replica.backend)


@pytest.mark.parametrize(
    ("source", "target"), [("lmdb", "rocksdb"), ("rocksdb", "lmdb"), ("lmdb", "memory")]
)
async def test_joining_member_catches_up(pair: Pair, source: str, target: str) -> None:
    """Snapshots work across backends, and replication resumes, even after a restart."""
    leader = await pair.leader(source)
    joiner = await pair.open("joiner", target)
    assert isinstance(await put(leader, b"after"), ApplyResult)
    await assert_catches_up(leader, joiner)
    await joiner.close()
    # The memory backend keeps the snapshot so that it can rebuild its state from the
    # snapshot and the WAL.
    assert len(pair.snapshot_files()) == (1 if target == "memory" else 0)
    await assert_catches_up(leader, await pair.open("joiner", target))


def disconnect(chunk: bytes) -> bytes:
    raise TransportError("connection lost")


@pytest.mark.parametrize("fault", [flip_bit, disconnect])
async def test_transfer_is_retried(pair: Pair, fault: Callable[[bytes], bytes]) -> None:
    """Corruption and disconnects leave no files behind, and the member catches up."""
    leader = await pair.leader()
    assert leader.peering is not None
    peers = leader.peering.peers
    open_stream = peers.open_stream

    async def open_faulty(to: int, meta: bytes) -> OutgoingStream:
        stream = await open_stream(to, meta)
        faulty = Mock(wraps=stream, write=lambda chunk: stream.write(fault(chunk)))
        return faulty if spy.call_count < 3 else stream

    with patch.object(peers, "open_stream", side_effect=open_faulty) as spy:
        await assert_catches_up(leader, await pair.open("joiner"))
    assert spy.call_count >= 3
    assert pair.snapshot_files() == []


async def test_close_during_transfer(pair: Pair) -> None:
    """Both ends can close in the middle of a transfer without leaking a thread."""
    before = set(threading.enumerate())

    def new_threads() -> list[str]:
        threads = set(threading.enumerate()) - before
        return [thread.name for thread in threads if thread.name.startswith("revstore")]

    leader = await pair.leader()
    # The receiver never reads, so the sender blocks until it is closed.
    with patch.object(SnapshotStreams, "receive") as receive:
        opening = asyncio.ensure_future(pair.open("joiner"))
        await until(lambda: receive.called)
        await until(lambda: "revstore-snapshot_0" in new_threads())
        await asyncio.wait_for(leader.close(), TIMEOUT_S)
        opening.cancel()
        await asyncio.gather(opening, return_exceptions=True)
    await pair.aclose()
    with suppress(TimeoutError):
        await until(lambda: not new_threads())
    assert new_threads() == []
