"""Snapshot transfer with real event loops, threads and sockets."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random

import pytest

from revstore.errors import ApiError, TransportError
from revstore.interfaces.peers import IncomingStream, OutgoingStream
from revstore.proto import rpc_pb2
from revstore.replica.peers.peering import PeerSettings
from revstore.replica.peers.snapshot_streams import SnapshotStreams
from revstore.replica.settings import MemberSettings, PluginChoice
from revstore.requests import MemberChange, MemberChangeKind, Tag
from revstore.server.asyncio_shell import AsyncNode
from revstore.types import ApplyResult
from revstore_tcp.transport import TcpTransport
from tests.snapshot.support import content
from tests.support.etcd import free_ports

KEYS = 400
DEADLINE_S = 30.0


class Pair:
    """A leader with a purged log, and a member that joins it."""

    def __init__(self, path: Path, stack: AsyncExitStack) -> None:
        self._urls = [f"tcp://127.0.0.1:{port}" for port in free_ports(2)]
        self._path = path
        self._stack = stack

    async def open(self, name: str, backend: str) -> AsyncNode:
        """Start a member."""
        cluster = {"leader": (self._urls[0],)}
        if name == "joiner":
            cluster["joiner"] = (self._urls[1],)
        settings = MemberSettings(
            data_dir=self._path / name,
            name=name,
            backend=PluginChoice(backend),
            wal=PluginChoice("segment", {"segment_bytes": 4096}),
            consensus=PluginChoice("raft"),
            peer_urls=cluster[name],
            initial_cluster=cluster,
            initial_cluster_state="new" if name == "leader" else "existing",
            snapshot_count=10,
            catchup_entries=10,
            heartbeat_s=0.02,
            election_timeout_s=0.2,
        )
        peers = PeerSettings(TcpTransport(), settings.peer_urls)
        node = await AsyncNode.open(settings, random=Random(3), peers=peers)
        self._stack.push_async_callback(node.close)
        return node

    async def leader(self, backend: str) -> AsyncNode:
        """Start a leader whose log has been purged."""
        node = await self.open("leader", backend)
        for number in range(KEYS):
            await put(node, b"key/%06d" % number, b"v" * 200)
        await until(lambda: node.replica.wal.first_index() > 10, "the purge")
        done = asyncio.get_running_loop().create_future()
        change = MemberChange(MemberChangeKind.ADD, 0, (self._urls[1],), True)
        node.replica.change_members(change, done.set_result)
        assert await done is None
        return node


@asynccontextmanager
async def pair(path: Path) -> AsyncIterator[Pair]:
    """See ``Pair``."""
    async with AsyncExitStack() as stack:
        yield Pair(path, stack)


async def put(node: AsyncNode, key: bytes, value: bytes) -> None:
    """One acknowledged write."""
    done: asyncio.Future[ApplyResult | ApiError] = asyncio.Future()
    request = rpc_pb2.PutRequest(key=key, value=value)
    node.replica.propose(Tag.PUT, request.SerializeToString(), request, done.set_result)
    result = await done
    assert not isinstance(result, ApiError), result


async def until(condition: Callable[[], object], what: str) -> None:
    """Poll until a condition holds."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition():  # noqa: ASYNC110 - there is no event to wait on
            await asyncio.sleep(0.005)
    assert condition(), what


async def flush(node: AsyncNode) -> None:
    """Flush applied entries to the backend."""
    done: asyncio.Future[ApiError | None] = asyncio.Future()
    node.replica.flusher.when_flushed(done.set_result)
    assert await done is None


async def assert_same_content(first: AsyncNode, second: AsyncNode) -> None:
    """Wait for ``second`` to catch up, and compare the backends."""
    await until(lambda: second.replica.applied == first.replica.applied, "the rest")
    await flush(first)
    await flush(second)
    ours, theirs = content(first.replica.backend), content(second.replica.backend)
    assert {**ours, "meta": []} == {**theirs, "meta": []}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "target"), [("lmdb", "rocksdb"), ("rocksdb", "lmdb"), ("lmdb", "memory")]
)
async def test_joining_member_catches_up(
    tmp_path: Path, source: str, target: str
) -> None:
    """It works across backends, and replication continues, even after a restart."""
    async with pair(tmp_path) as members:
        leader = await members.leader(source)
        joiner = await members.open("joiner", target)
        await put(leader, b"after", b"1")
        await assert_same_content(leader, joiner)
        await joiner.close()
        # The memory backend keeps the snapshot, to rebuild from it and the WAL.
        kept = 1 if target == "memory" else 0
        assert len(list((tmp_path / "joiner/member").glob("snapshot*"))) == kept
        await assert_same_content(leader, await members.open("joiner", target))


class FaultyStream(OutgoingStream):
    """A stream that passes each chunk through ``fault``."""

    def __init__(self, stream: OutgoingStream, fault: Callable[[bytes], bytes]) -> None:
        self._stream = stream
        self._fault = fault

    async def write(self, chunk: bytes) -> None:
        """See ``OutgoingStream``."""
        await self._stream.write(self._fault(chunk))

    async def finish(self) -> bytes:
        """See ``OutgoingStream``."""
        return await self._stream.finish()

    def abort(self) -> None:
        """See ``OutgoingStream``."""
        self._stream.abort()


def flip(chunk: bytes) -> bytes:
    """Flip one bit."""
    return chunk[:-1] + bytes((chunk[-1] ^ 1,))


def cut(chunk: bytes) -> bytes:
    """Break the connection."""
    raise TransportError("the connection broke")


@pytest.mark.slow
@pytest.mark.parametrize("fault", [flip, cut])
async def test_failed_transfer_is_retried(
    tmp_path: Path, fault: Callable[[bytes], bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Corruption and disconnects leave no files behind, and the member catches up."""
    async with pair(tmp_path) as members:
        leader = await members.leader("lmdb")
        assert leader.peering is not None
        peers = leader.peering.peers
        open_stream = peers.open_stream
        opened = 0

        async def open_faulty(to: int, meta: bytes) -> OutgoingStream:
            nonlocal opened
            opened += 1
            stream = await open_stream(to, meta)
            return FaultyStream(stream, fault) if opened < 3 else stream

        monkeypatch.setattr(peers, "open_stream", open_faulty)
        joiner = await members.open("joiner", "lmdb")
        await assert_same_content(leader, joiner)
        assert opened >= 3
        assert sorted((tmp_path / "joiner/member").glob("snapshot*")) == []


@pytest.mark.slow
async def test_closing_does_not_wait_for_the_other_side(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both ends can close in the middle of a transfer without leaking a thread."""
    async with pair(tmp_path) as members:
        leader = await members.leader("lmdb")
        taken: list[IncomingStream] = []

        def take(self: SnapshotStreams, stream: IncomingStream) -> None:
            taken.append(stream)

        # The receiver never reads, so the sender blocks until it is closed.
        monkeypatch.setattr(SnapshotStreams, "receive", take)
        opening = asyncio.ensure_future(members.open("joiner", "lmdb"))
        await until(lambda: taken, "the stream")
        async with asyncio.timeout(DEADLINE_S):
            await leader.close()
        opening.cancel()
        await asyncio.gather(opening, return_exceptions=True)
