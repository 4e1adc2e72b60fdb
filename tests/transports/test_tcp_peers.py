"""TCP peers: hostile or unresponsive members, and full sockets.

The transport contract itself is tested in ``tests/conformance``.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from urllib.parse import urlsplit

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.transports.peers_support import members
from tests.transports.tcp_support import LOCAL, RawConnection

from revstore.errors import ConfigError, TransportError
from revstore.interfaces.peers import Lane, LaneLimits, PeerOptions
from revstore_conformance.transport.members import (
    TIMEOUT_S,
    Cluster,
    Member,
    captured_logs,
    was_logged,
)
from revstore_tcp.framing import (
    MAGIC,
    RecordType,
    record,
)
from revstore_tcp.limits import PEER_STREAMS_MAX, STREAM_WINDOW
from revstore_tcp.messages import (
    GoAway,
    Hello,
    Role,
    Welcome,
    read_end,
    read_goaway,
    read_hello,
    write_goaway,
    write_hello,
    write_open,
    write_welcome,
)
from revstore_tcp.transport import TcpTransport

CLUSTER = 0xC1


@pytest.fixture
def cluster() -> Cluster:
    """Return a TCP cluster."""
    return members(TcpTransport, LOCAL)


class FakeMember:
    """A fake peer that accepts connections for the test to script."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.calls: dict[int, RawConnection] = {}
        """The latest connection for each lane."""
        self.count = 0
        self.welcome = Welcome(CLUSTER, 2)
        self._server: asyncio.Server | None = None
        self._writers: list[asyncio.StreamWriter] = []

    @property
    def urls(self) -> list[str]:
        """The listen URLs."""
        assert self._server is not None
        return [f"tcp://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"]

    async def __aenter__(self) -> FakeMember:
        # Use a small buffer, so that an unread socket fills quickly.
        self._server = await asyncio.start_server(
            self._accept, "127.0.0.1", 0, limit=2**14
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None
        # asyncio leaks a connection that is being accepted while the server closes, so
        # stop the callers first.
        await self._cluster.close()
        await asyncio.sleep(0.01)
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()
        await self._server.wait_closed()
        await asyncio.sleep(0.01)

    async def _accept(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._writers.append(writer)
        fake = RawConnection(reader, writer, greeting=True)
        try:
            hello = read_hello(await fake.until(RecordType.HELLO))
        except (AssertionError, ConnectionError):
            return
        fake.send(record(RecordType.WELCOME, 0, write_welcome(self.welcome)))
        self.calls[hello.lane] = fake
        self.count += 1


@asynccontextmanager
async def calling(
    member: Member, lane: Lane = Lane.CONTROL, sender: int = 1
) -> AsyncIterator[RawConnection]:
    """Open a raw connection to a member and complete the handshake."""
    parts = urlsplit(member.peers.addresses()[0])
    reader, writer = await asyncio.open_connection(parts.hostname, parts.port)
    fake = RawConnection(reader, writer)
    hello = Hello(Role.MEMBER, lane, CLUSTER, sender, member.member)
    writer.write(MAGIC)
    fake.send(record(RecordType.HELLO, 0, write_hello(hello)))
    try:
        await fake.until(RecordType.WELCOME)
        yield fake
    finally:
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()


async def test_full_sockets_do_not_delay_heartbeats(cluster: Cluster) -> None:
    """P-05: heartbeats get through while the bulk and log sockets are full.

    Both full lanes eventually drop messages.
    """
    mib = 1024 * 1024
    limits = LaneLimits(4096, 16 * mib)
    async with FakeMember(cluster) as fake:
        m1 = await cluster.start(1, limits=(limits, limits, limits))
        m1.peers.set_peer(2, fake.urls)
        assert m1.peers.send(2, Lane.BULK, b"connect")
        await cluster.until(lambda: len(fake.calls) == 3, "three lanes")
        for lane in (Lane.BULK, Lane.LOG):
            count = 0
            while m1.peers.send(2, lane, bytes(mib)):
                count += 1
                await asyncio.sleep(0)
                assert count < 100, "the lane has no bound"
        for number in range(50):
            assert m1.peers.send(2, Lane.CONTROL, b"heartbeat %d" % number)
            payload = await fake.calls[Lane.CONTROL].until(RecordType.MESSAGE)
            assert payload == b"heartbeat %d" % number
        await cluster.until(lambda: 2 in m1.unreachable, "on_unreachable")


async def test_probe_timeout(cluster: Cluster) -> None:
    """A probe timeout closes the connection and triggers a reconnect."""
    async with FakeMember(cluster) as fake:
        m1 = await cluster.start(1, probe_interval_s=0.01, probe_timeout_s=0.05)
        m1.peers.set_peer(2, fake.urls)
        await cluster.until(lambda: fake.count >= 4, "a second connection")
        assert 2 in m1.unreachable
        assert m1.peers.stats(2).send_failures >= 1


async def test_probes_measure_the_round_trip(cluster: Cluster) -> None:
    """Only the PONG for the latest control lane probe sets the round-trip time."""
    async with FakeMember(cluster) as fake:
        m1 = await cluster.start(1)
        m1.peers.set_peer(2, fake.urls)
        await cluster.until(lambda: len(fake.calls) == 2, "two lanes")
        probe = await fake.calls[Lane.LOG].until(RecordType.PING)
        fake.calls[Lane.LOG].send(record(RecordType.PONG, 0, probe))
        probe = await fake.calls[Lane.CONTROL].until(RecordType.PING)
        fake.calls[Lane.CONTROL].send(record(RecordType.PONG, 0, b"another"))
        await cluster.settle()
        assert m1.peers.stats(2).round_trip_s is None
        fake.calls[Lane.CONTROL].send(record(RecordType.PONG, 0, probe))
        await cluster.until(
            lambda: m1.peers.stats(2).round_trip_s is not None, "the round-trip time"
        )
        assert (m1.peers.stats(2).round_trip_s or 0) > 0


@pytest.mark.parametrize("welcome", [Welcome(0xBAD, 2), Welcome(CLUSTER, 3)])
async def test_invalid_welcome(cluster: Cluster, welcome: Welcome) -> None:
    """A peer whose WELCOME has the wrong cluster or member id is sent nothing."""
    async with FakeMember(cluster) as fake:
        fake.welcome = welcome
        m1 = await cluster.start(1)
        with captured_logs() as lines:
            m1.peers.set_peer(2, fake.urls)
            await cluster.until(lambda: fake.count >= 3, "a second attempt")
        assert was_logged(lines, "connection ended", "answered")
        assert not m1.peers.stats(2).connected


async def test_unexpected_dial_error(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P-06: any exception while connecting is logged, and the attempt is retried."""
    raised: list[int] = []

    async def broken(*_: object) -> None:
        raised.append(1)
        raise RuntimeError("unexpected")

    m1, m2 = await cluster.start(1), await cluster.start(2)
    with captured_logs() as lines, monkeypatch.context() as patch:
        patch.setattr("revstore_tcp.outbound.dial", broken)
        m1.peers.set_peer(2, m2.peers.addresses())
        await cluster.until(lambda: len(raised) > 4, "another attempt")
    assert was_logged(lines, "unhandled exception in a peer connection", "")
    m2.peers.set_peer(1, m1.peers.addresses())
    await cluster.reach(m1, m2)


async def test_rejection_uses_maximum_backoff(cluster: Cluster) -> None:
    """A rejection is reported to the member and triggers the maximum back-off."""
    async with FakeMember(cluster) as fake:
        m1 = await cluster.start(1, retry_min_s=0.001, retry_max_s=1000.0)
        m1.peers.set_peer(2, fake.urls)
        await cluster.until(lambda: len(fake.calls) == 2, "two lanes")
        for lane in (Lane.CONTROL, Lane.LOG):
            goaway = write_goaway(GoAway.REFUSED, "you were removed")
            fake.calls[lane].send(record(RecordType.GOAWAY, 0, goaway))
        await cluster.until(lambda: len(m1.refused) == 2, "two rejections")
        assert set(m1.refused) == {(2, "you were removed")}
        await cluster.settle()
        assert fake.count == 2


async def test_new_connection_replaces_old_one(cluster: Cluster) -> None:
    """Only the newest connection per sender and lane is kept, to preserve order."""
    m2 = await cluster.start(2)
    async with calling(m2) as first, calling(m2) as second:
        await first.closed()
        second.send(record(RecordType.MESSAGE, 0, b"x"))
        await cluster.until(lambda: len(m2.messages) == 1, "the message")
        async with calling(m2, Lane.LOG) as third:
            third.send(record(RecordType.MESSAGE, 0, b"y"))
            second.send(record(RecordType.MESSAGE, 0, b"z"))
            await cluster.until(lambda: len(m2.messages) == 3, "both lanes")


@pytest.mark.parametrize(
    ("hello", "code", "reason"),
    [
        (Hello(Role.CLIENT), GoAway.PROTOCOL, "a client called"),
        (Hello(Role.MEMBER, 7, CLUSTER, 1, 2), GoAway.PROTOCOL, "a client called"),
        (Hello(Role.MEMBER, 0, 5, 1, 2), GoAway.CLUSTER, "cluster id mismatch"),
        (Hello(Role.MEMBER, 0, CLUSTER, 1, 3), GoAway.MEMBER, "member id mismatch"),
        (Hello(Role.MEMBER, 0, CLUSTER, 2, 2), GoAway.MEMBER, "claims to be"),
        (Hello(Role.MEMBER, 0, CLUSTER, 0, 2), GoAway.MEMBER, "claims to be"),
    ],
)
async def test_invalid_hello(
    cluster: Cluster, hello: Hello, code: GoAway, reason: str
) -> None:
    """An invalid HELLO gets a GOAWAY with a code and a reason."""
    m2 = await cluster.start(2)
    parts = urlsplit(m2.peers.addresses()[0])
    reader, writer = await asyncio.open_connection(parts.hostname, parts.port)
    fake = RawConnection(reader, writer)
    writer.write(MAGIC)
    with captured_logs() as lines:
        fake.send(record(RecordType.HELLO, 0, write_hello(hello)))
        goaway = read_goaway(await fake.until(RecordType.GOAWAY))
    assert goaway[0] == code
    assert reason in goaway[1]
    assert was_logged(lines, "rejected a member", reason)
    await fake.closed()
    writer.close()


HOSTILE = [
    (Lane.LOG, record(RecordType.OPEN, 1, write_open(b"", b"", 0, b""))),
    (Lane.BULK, record(RecordType.OPEN, 1, b"")),
    (Lane.BULK, record(RecordType.OPEN, 0, write_open(b"", b"", 0, b""))),
    (Lane.BULK, record(RecordType.MESSAGE, 0, b"", 1)),
    (Lane.CONTROL, record(RecordType.MESSAGE, 0, b"\xff\xff\xff\xffx", 1)),
]


@pytest.mark.parametrize(("lane", "data"), HOSTILE)
async def test_protocol_violations(cluster: Cluster, lane: Lane, data: bytes) -> None:
    """A protocol violation closes only the offending member's connection."""
    m2 = await cluster.start(2)
    async with calling(m2, Lane.CONTROL, sender=9) as other:
        async with calling(m2, lane) as fake:
            with captured_logs() as lines:
                fake.send(data)
                code, _ = read_goaway(await fake.until(RecordType.GOAWAY))
            assert code == GoAway.PROTOCOL
            assert was_logged(lines, "connection ended", "")
            await fake.closed()
        other.send(record(RecordType.MESSAGE, 0, b"still here"))
        await cluster.until(lambda: len(m2.messages) == 1, "the other member")


@settings(max_examples=20, deadline=None)
@given(st.sampled_from(Lane), st.lists(st.binary(max_size=60), max_size=4))
def test_garbage_from_a_member(lane: Lane, pieces: list[bytes]) -> None:
    """Random bytes from an accepted peer, framed or not, do not affect others."""

    async def check() -> None:
        async with members(TcpTransport, LOCAL) as cluster:
            m2 = await cluster.start(2)
            async with calling(m2, Lane.CONTROL, sender=9) as other:
                async with calling(m2, lane) as fake:
                    for piece in pieces:
                        if piece:
                            fake.send(piece)
                    fake.writer.write(b"".join(pieces))
                    fake.writer.write_eof()
                    await fake.closed()
                message = (9, Lane.CONTROL, b"still here")
                other.send(record(RecordType.MESSAGE, 0, message[2]))
                await cluster.until(lambda: message in m2.messages, "the other")

    asyncio.run(check())


async def test_chunk_without_credit(cluster: Cluster) -> None:
    """Exceeding the stream window closes the connection and fails the reader."""
    m2 = await cluster.start(2, stream_window_bytes=STREAM_WINDOW)
    async with calling(m2, Lane.BULK) as fake:
        fake.send(record(RecordType.OPEN, 1, write_open(b"", b"", 0, b"meta")))
        for _ in range(2 + STREAM_WINDOW // 60_000):
            fake.send(record(RecordType.MESSAGE, 1, bytes(60_000)))
        _, reason = read_goaway(await fake.until(RecordType.GOAWAY))
        assert "without credit" in reason
    (stream,) = m2.streams
    await cluster.settle()
    with pytest.raises(TransportError, match="connection lost"):
        [chunk async for chunk in stream.chunks()]


async def test_chunk_part_after_finish(cluster: Cluster) -> None:
    """P-10: no data can be added to a stream after its checksum is verified."""
    m2 = await cluster.start(2)
    async with calling(m2, Lane.BULK) as fake:
        fake.send(
            record(RecordType.OPEN, 1, write_open(b"", b"", 0, b"meta")),
            record(RecordType.MESSAGE, 1, (5).to_bytes(4, "big") + b"ch", 1),
            record(RecordType.FINISH, 1, bytes(12)),
            record(RecordType.MESSAGE, 1, b"unk"),
        )
        _, reason = read_goaway(await fake.until(RecordType.GOAWAY))
        assert "after the end" in reason


async def test_checksum_mismatch(cluster: Cluster) -> None:
    """P-10: a checksum mismatch fails the stream on both ends."""
    m2 = await cluster.start(2)
    async with calling(m2, Lane.BULK) as fake:
        fake.send(
            record(RecordType.OPEN, 1, write_open(b"", b"", 0, b"meta")),
            record(RecordType.MESSAGE, 1, b"chunk"),
            record(RecordType.FINISH, 1, b"\0\0\0\1" + (5).to_bytes(8, "big")),
        )
        error = read_end(await fake.until(RecordType.END))
        assert "not what was written" in str(error)
        (stream,) = m2.streams
        with pytest.raises(TransportError, match="not what was written"):
            [chunk async for chunk in stream.chunks()]


async def test_too_many_streams(cluster: Cluster) -> None:
    """Only the stream that exceeds the per-member limit is rejected."""
    m1, m2 = await cluster.pair()
    await cluster.reach(m1, m2)
    writers = [await m1.peers.open_stream(2, b"") for _ in range(PEER_STREAMS_MAX + 1)]
    with pytest.raises(TransportError, match="streams at once"):
        await asyncio.wait_for(writers[-1].finish(), TIMEOUT_S)
    assert len(m2.streams) == PEER_STREAMS_MAX
    for writer in writers:
        writer.abort()


async def test_unix_sockets(cluster: Cluster, tmp_path: Path) -> None:
    """Members on the same host can use Unix sockets."""
    m1 = await cluster.start(1, urls=[f"unix://{tmp_path}/one"])
    m2 = await cluster.start(2, urls=[f"unix://{tmp_path}/two"])
    cluster.introduce()
    await cluster.reach(m1, m2)
    await cluster.reach(m2, m1)


async def test_bad_options(cluster: Cluster) -> None:
    """Missing URLs or certificates are rejected up front with a helpful error."""

    def options(*urls: str) -> PeerOptions:
        return PeerOptions(CLUSTER, 1, urls, Random(1))

    for urls, reason in (((), "at least one"), (("tcps://127.0.0.1:0",), "tcps://")):
        with pytest.raises(ConfigError, match=reason):
            await TcpTransport().join(options(*urls), Member(1))
    m1 = await cluster.start(1)
    with pytest.raises(ConfigError, match="requires TLS"):
        m1.peers.set_peer(2, ["tcps://127.0.0.1:1"])
    assert m1.peers.send(2, Lane.CONTROL, b"x") is False
