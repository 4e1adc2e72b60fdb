"""The contract for a transport between cluster members.

A transport carries opaque bytes and knows nothing about Raft. It may lose messages,
since Raft resends them, but it must never corrupt, duplicate or reorder them, or let
one kind of traffic block another.

P-01  Messages to one member on one lane arrive in the order they were sent. They may be
      lost, but are never corrupted, duplicated or delivered to the wrong member.
P-02  ``send`` never blocks, and never raises because of a peer's state. It returns
      whether the message was queued.
P-03  Each lane to a member has a message limit and a byte limit, for the messages that
      it has not started to write. An empty lane accepts a message of any size. Excess
      messages are dropped, as are those for unknown or unreachable members, without
      affecting other lanes or members. While a lane connects, it may queue or drop.
P-04  ``on_unreachable`` follows every loss that the sender can detect, whether a drop
      or a broken connection. One call may cover several losses.
P-05  Lanes are independent: a full or stalled lane or stream never delays another lane,
      such as ``CONTROL``.
P-06  A broken or rejected connection is retried with capped exponential backoff, with
      jitter from the given random source. If the peer connects first, the retry is
      immediate. An accepted connection resets the backoff.
P-07  Both sides verify the cluster and member IDs before exchanging messages. On a
      mismatch, the rejecting side logs a warning and the other gets ``on_refused``. If
      the clusters differ, the reason starts with ``OTHER_CLUSTER`` and has both cluster
      IDs in lowercase hexadecimal; the server reads them.
P-08  ``admit`` is consulted for every connecting member, which need not have been added
      with ``set_peer``. A rejected member gets the reason through ``on_refused``.
P-09  Stream chunks arrive in order, and ``write`` waits while the reader is more than a
      window behind, give or take two chunks. ``finish`` returns only once the reader
      has accepted the stream. A stream that makes progress has no time limit.
P-10  A stream is either delivered in full or fails on both ends, so a reader that
      reaches the end has seen every byte. A broken stream is never resumed.
P-11  Members may be added, moved and removed at any time. After ``remove_peer``,
      nothing is sent to or accepted from the member, and its streams fail. Its
      ``on_refused`` gets exactly ``REMOVED``, which the server acts on.
P-12  After ``close`` there are no more callbacks, tasks or open sockets. ``send``
      returns False, and another ``close`` does nothing.
P-13  A protocol violation closes only the connection it arrived on. A message or chunk
      that is larger than ``message_bytes_max`` is one, and is never delivered.
P-14  All callbacks run on the event loop that called ``join``. Their exceptions are
      logged, and fail only the stream, request or connection that they were about. One
      in ``on_message`` has no other effect.
P-15  ``ask`` does not require membership, because a joining member has no IDs yet.
      Anyone who can connect, with an acceptable certificate if TLS is on, gets the
      result of ``on_question``. It fails if the request or the response is larger than
      ``QUESTION_BYTES_MAX``.
P-16  ``stats`` counts the traffic in each direction and measures round-trip times.
P-17  A connection on which a probe gets no response within ``probe_timeout_s`` counts
      as broken, on every lane; one that responds is kept, however idle.
      ``connect_timeout_s`` includes all handshakes. A listener waits 60 seconds at most
      for a caller's handshake, which delays no other caller. It accepts again after the
      process has run out of descriptors.
P-18  Messages, streams, requests and connections release their memory, descriptors,
      tasks and threads, however they end.
P-19  A TLS URL carries only TLS, for lanes, streams and ``ask``; neither side falls
      back to plaintext. Missing or unusable TLS settings are a ConfigError, as are
      allowed names without a CA. New connections in both directions use a renewed
      certificate within seconds, without a restart.
P-20  Each side verifies the other's certificate against the trusted CA alone, and the
      caller also verifies the host name, before anything is delivered. A caller without
      a certificate fails the handshake.
P-21  Both sides enforce the other settings of ``PeerTls``. A transport that cannot
      enforce one of them raises ConfigError. Resuming a TLS session does not avoid them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from enum import IntEnum
from random import Random

import msgspec

from revstore.common.histogram import NETWORK_BOUNDS_S, Histogram
from revstore.errors import UsageError
from revstore.interfaces.transport import HttpHandler, TlsLimits, Transport


class Lane(IntEnum):
    """Kinds of traffic that must not block one another (P-05)."""

    CONTROL = 0
    """Votes, heartbeats, acknowledgements: small and urgent."""
    LOG = 1
    """Log entries."""
    BULK = 2
    """Snapshots and all other streams."""


class LaneLimits(msgspec.Struct, frozen=True):
    """Queue limits for one lane to one member (P-03)."""

    messages_max: int
    bytes_max: int


LANE_LIMITS: tuple[LaneLimits, LaneLimits, LaneLimits] = (
    LaneLimits(messages_max=4096, bytes_max=4 * 1024 * 1024),
    LaneLimits(messages_max=4096, bytes_max=64 * 1024 * 1024),
    LaneLimits(messages_max=64, bytes_max=64 * 1024 * 1024),
)
"""The default limits, indexed by lane."""


class PeerTls(msgspec.Struct, frozen=True):
    """Peer TLS settings. Files are PEM.

    Each side checks the other's certificate against the trusted CA, the allowlists and
    the revocation list. The client also verifies the host name. The server checks the
    client's subject alternative names, if any, against that member's addresses.
    """

    cert_file: str
    key_file: str
    trusted_ca_file: str = ""
    """If empty, the system's CAs are trusted and clients present no certificate."""
    allowed_cns: Sequence[str] = ()
    """Allowed common names; empty allows any."""
    allowed_hostnames: Sequence[str] = ()
    """A certificate must be valid for one of these hosts; empty allows any."""
    client_cert_file: str = ""
    client_key_file: str = ""
    """Key pair for outgoing connections; defaults to the server's pair."""
    skip_client_san_verification: bool = False
    """Accept clients from any address."""
    crl_file: str = ""
    """Revocation list, PEM or DER."""
    self_signed: bool = False
    """Accept any server certificate. Traffic is encrypted but not authenticated."""
    limits: TlsLimits = TlsLimits()
    member_hosts: Sequence[str] = ()
    """Hosts that an unknown member's certificate may name, such as when joining."""


class PeerOptions(msgspec.Struct, frozen=True):
    """A member's peer transport settings."""

    cluster_id: int
    member_id: int
    urls: Sequence[str]
    """URLs to listen on; port 0 picks a free port."""
    random: Random
    """Used only for backoff jitter."""
    advertised_urls: Sequence[str] = ()
    """URLs at which peers can reach this member; only etcd's protocol sends them."""
    tls: PeerTls | None = None
    message_bytes_max: int = 512 * 1024 * 1024
    """Size limit for incoming messages and chunks; exceeding it disconnects."""
    limits: tuple[LaneLimits, LaneLimits, LaneLimits] = LANE_LIMITS
    stream_window_bytes: int = 1024 * 1024
    """Flow control window for each stream (P-09)."""
    retry_min_s: float = 0.05
    retry_max_s: float = 2.0
    """The reconnect delay doubles from the minimum up to this value (P-06)."""
    connect_timeout_s: float = 5.0
    probe_interval_s: float = 1.0
    probe_timeout_s: float = 5.0
    """Time to wait for a probe response before dropping the connection."""


class PeerStats(msgspec.Struct, frozen=True):
    """Traffic statistics for one peer since ``set_peer``."""

    sent_messages: int = 0
    sent_bytes: int = 0
    received_messages: int = 0
    received_bytes: int = 0
    dropped_messages: int = 0
    send_failures: int = 0
    """Failed connection attempts plus broken connections."""
    round_trip_s: float | None = None
    """Latest round-trip time on the control lane; None before the first probe."""
    round_trips: Histogram = msgspec.field(
        default_factory=lambda: Histogram(NETWORK_BOUNDS_S)
    )
    """All round-trip times on the control lane."""
    connected: bool = False
    """True if the control lane is open."""


class OutgoingStream(ABC):
    """The writing end of a stream; used by one task at a time."""

    @abstractmethod
    async def write(self, chunk: bytes) -> None:
        """Send a chunk, waiting while the window is full (P-09).

        Raises:
            TransportError: the stream is broken, rejected or aborted.
        """

    @abstractmethod
    async def finish(self) -> bytes:
        """Complete the stream and return the reader's response (P-10).

        Raises:
            TransportError: the stream broke or was rejected; the message says why.
        """

    @abstractmethod
    def abort(self) -> None:
        """Fail the stream on both ends, unless it is complete. Raises: nothing."""


class IncomingStream(ABC):
    """The reading end of a stream; finish it with ``accept`` or ``refuse``."""

    @property
    @abstractmethod
    def sender(self) -> int:
        """The member that opened the stream. Raises: nothing."""

    @property
    @abstractmethod
    def meta(self) -> bytes:
        """The metadata passed to ``open_stream``. Raises: nothing."""

    @abstractmethod
    def chunks(self) -> AsyncIterator[bytes]:
        """Yield the chunks in order, ending normally only if all arrived (P-10).

        Consuming a chunk frees up the sender's window (P-09).

        Raises:
            TransportError: the stream broke; discard everything read so far.
        """

    @abstractmethod
    def accept(self, answer: bytes = b"") -> None:
        """Acknowledge the stream; the sender's ``finish`` returns ``answer``.

        If that has more than ``QUESTION_BYTES_MAX`` bytes, ``finish`` may fail instead.

        Raises:
            UsageError: the chunks were not read to the end. A stream that has failed
                may ignore the call instead.
        """

    @abstractmethod
    def refuse(self, reason: str) -> None:
        """Fail the stream at any time; the sender gets the reason. Raises: nothing."""


class PeerHandler:
    """Callbacks for peer events. The defaults do nothing."""

    http: HttpHandler | None = None
    """Handles plain HTTP requests from peers (etcd's protocol only)."""

    def on_introduced(self, member: int, urls: Sequence[str]) -> None:
        """Called when a peer advertises its URLs (etcd's protocol only)."""

    def on_message(self, sender: int, lane: Lane, payload: bytes) -> None:
        """Called for each incoming message."""

    def on_stream(self, stream: IncomingStream) -> None:
        """Called when a peer opens a stream; start a task to read it.

        An ignored stream fails when its sender gives up.
        """

    def on_unreachable(self, member: int) -> None:
        """Called when messages to a peer have been lost (P-04)."""

    def on_refused(self, member: int, reason: str) -> None:
        """Called when a peer rejects this member (P-07, P-08)."""

    def on_other_cluster(self, member: int) -> None:
        """Called when a caller has this member's ID right, but not its cluster's.

        The caller has been rejected (P-07). A transport need not report this.
        """

    def admit(self, member: int) -> str:
        """Return a reason to reject a connecting member, or "" to accept it (P-08)."""
        return ""

    def on_question(self, question: bytes) -> bytes:
        """Return the response to a non-member's request, which may be empty (P-15)."""
        return b""


class Peers(ABC):
    """A member's connections to its peers."""

    @abstractmethod
    def addresses(self) -> Sequence[str]:
        """Return the listen URLs with their actual ports. Raises: nothing."""

    @abstractmethod
    def set_peer(self, member: int, urls: Sequence[str]) -> None:
        """Add a peer or update its URLs (P-11), and connect in the background.

        Does nothing if the URLs are unchanged.

        Raises:
            ConfigError: ``urls`` is empty or has an invalid URL; nothing was changed.
        """

    @abstractmethod
    def remove_peer(self, member: int) -> None:
        """Remove a peer (P-11), if it exists. Raises: nothing."""

    @abstractmethod
    def send(self, to: int, lane: Lane, payload: bytes) -> bool:
        """Queue a message, or drop it and return False (P-02, P-03).

        Raises: nothing.
        """

    @abstractmethod
    async def open_stream(self, to: int, meta: bytes) -> OutgoingStream:
        """Start a stream on the bulk lane.

        Raises:
            TransportError: the member is unknown or currently unreachable.
        """

    @abstractmethod
    def stats(self, member: int) -> PeerStats:
        """Return a peer's statistics, or zeros if it is unknown. Raises: nothing."""

    @abstractmethod
    async def close(self) -> None:
        """Close all connections and stop listening (P-12). Raises: nothing."""


class PeerTransport(Transport):
    """A transport whose ``capabilities.peers`` is True."""

    @abstractmethod
    async def join(self, options: PeerOptions, handler: PeerHandler) -> Peers:
        """Start listening for peers.

        Raises:
            ConfigError: an address or certificate is unusable; the message names it.
        """

    @abstractmethod
    async def ask(
        self, url: str, question: bytes, tls: PeerTls | None, timeout_s: float
    ) -> bytes:
        """Send a request to the member at ``url`` (P-15). Works without ``join``.

        Raises:
            ConfigError: the URL is invalid, or a certificate is unusable.
            TransportError: no response arrived in time, or the server is not a member.
        """


OTHER_CLUSTER = "cluster id mismatch"
"""The start of the reason for rejecting a member of another cluster (P-07)."""
REMOVED = "the member was removed from the cluster"
"""The reason passed to a removed member's ``on_refused`` (P-11)."""

QUESTION_BYTES_MAX = 16 * 1024
"""Size limit for ``ask`` requests and responses."""


def peer_transport(name: str, transport: Transport) -> PeerTransport:
    """Narrow to a ``PeerTransport``. Raises: UsageError if it is client-only."""
    if transport.capabilities.peers and isinstance(transport, PeerTransport):
        return transport
    raise UsageError(f"the transport {name!r} does not support peer connections")
