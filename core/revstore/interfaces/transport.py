"""The contract for a transport that serves clients.

The API layer gives every transport the same ``ServiceTable``. A unary call is a plain
function call that takes the request bytes and responds through the call object; nothing
is awaited and no task is created.

T-01  Each unary call gets exactly one ``reply`` or ``fail``; the first one wins and
      later ones are ignored.
T-02  Stream messages arrive in order, one at a time, and never after ``on_cancel``,
      which runs at most once.
T-03  ``send`` never blocks. ``writable`` is False while the send queue is over its
      limit of a few megabytes at most, and ``on_writable`` runs when there is room
      again.
T-04  ``finish`` and ``fail`` close the stream, and later sends are ignored.
T-05  A handler exception is logged and fails only that call, with INTERNAL. The
      client does not get the exception's text.
T-06  All callbacks run on the event loop that called ``serve_clients``.
T-07  A call never fails with DEADLINE_EXCEEDED or CANCELLED before the client's own
      deadline, because the client would retry a call that may have taken effect.
T-08  Services see the client's address, and metadata with lowercase names. Only the
      transport sets names that start with a colon; it drops or rejects a client's.
T-09  A call to an unknown path fails with UNIMPLEMENTED.
T-10  ``drain`` cancels streams, lets in-flight calls finish and rejects new ones. After
      the grace period it closes every connection, whatever the clients do. A call
      is in flight until its response has been sent.
T-11  Every call returns.
T-12  A request larger than ``ServeOptions.request_bytes_max`` fails with
      RESOURCE_EXHAUSTED, without affecting other calls. The limit is exact, and applies
      to each message of a stream. Responses have no limit.
T-13  A stream that the client is not reading never blocks that client's other calls.
T-14  The transport works in real members: puts, a watch, lease expiry and a restart.
T-15  Every declared capability and scheme works, for clients and for peers. A role or
      a scheme that the transport lacks is a ConfigError, and so is "https" without TLS.
      A host may be an IPv6 address, or a name. Connecting looks a name up again,
      without blocking the event loop, and tries each of its addresses.
T-16  A connection that sends garbage, or never finishes its handshake, delays no other.
      A listener accepts again after the process has run out of descriptors.
T-17  A connection has at most ``concurrent_streams_max`` calls in flight, and any
      number if that is 0. Excess calls wait, or fail without reaching the service.
T-18  A client is probed after ``keepalive_interval_s`` of silence. If it does not
      respond within ``keepalive_timeout_s``, its calls are cancelled. A handshake may
      take 60 seconds at most. A client that responds is never dropped for being idle.
T-19  Calls and connections release their memory, descriptors, tasks and threads,
      however they end.
T-20  A TLS URL carries only TLS, by default of version 1.2 or later. Missing or
      unusable TLS settings are a ConfigError, as are client checks without a CA.
      New connections get a renewed certificate within seconds, without a restart.
T-21  With a trusted CA, every client needs a valid certificate from that CA, and
      services get its common name. Without one, they get no name.
T-22  Allowed names, the revocation list and the ``TlsLimits`` are enforced. A
      transport that cannot enforce one of them raises ConfigError. Resuming a TLS
      session does not avoid these checks.
T-23  With ``http_ports``, a listener obeys ``ServeOptions.http1_only`` and
      ``TlsOptions.checks_address``. No other transport is given either.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Protocol

import msgspec

from revstore.errors import ApiError, ConfigError
from revstore.interfaces.channel import BlockingLink, Channel, ChannelOptions

BATCH_CALLS_MAX = 64
"""Other requests wait while a ``CallBatch`` is served, so its size is limited."""

SMALL_RESPONSE_BYTES = 64 * 1024
"""A response up to this size needs no ``Call.claim_room``, and so never waits."""

HTTP_CLIENT_NAME = ":http-common-name"
"""The header, and then the gateway's metadata key, for the common name of a verified
certificate on a plain HTTP connection. As in etcd, it does not authenticate a user."""

OnRoom = Callable[[ApiError | None], None]
"""Called with None once there is room, or with the error to fail the call with."""


class Call(ABC):
    """The server side of a client call."""

    __slots__ = ()

    @abstractmethod
    def metadata(self) -> Mapping[str, str]:
        """Return the request metadata, with lowercase names. Raises: nothing.

        A verified client certificate's common name is under ``:client-common-name``.
        Clients cannot send names that start with a colon.
        """

    @abstractmethod
    def peer(self) -> str:
        """Return the client's address, for logging. Raises: nothing."""

    @abstractmethod
    def reply(self, message: bytes) -> None:
        """Respond with a serialized message (T-01). Raises: nothing."""

    @abstractmethod
    def fail(self, error: ApiError) -> None:
        """Fail the call with an error (T-01, T-04). Raises: nothing."""

    @abstractmethod
    def cancelled(self) -> bool:
        """Return True if the client gave up or the deadline passed a few seconds ago.

        Raises: nothing.
        """

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        """Claim memory for a response of ``size`` bytes; repeat this as it grows.

        If the result is False, the service drops what it has built. The transport then
        calls ``on_room`` once, later, unless the call ends first. A claim lasts until
        the call ends or sends a message. By default there is always room.

        Raises: nothing.
        """
        return True


class CallBatch(ABC):
    """Up to ``BATCH_CALLS_MAX`` unary calls that have identical metadata."""

    __slots__ = ()

    @abstractmethod
    def metadata(self) -> Mapping[str, str]:
        """See ``Call.metadata``. Raises: nothing."""

    @abstractmethod
    def reply(self, messages: Sequence[bytes]) -> None:
        """Respond to each call with its message (T-01). Raises: nothing."""

    @abstractmethod
    def split(self) -> Sequence[Call]:
        """Return the calls, always the same objects, to handle them separately.

        Raises: nothing.
        """

    def peer(self, index: int) -> str:
        """See ``Call.peer``. Override this to avoid the split. Raises: nothing."""
        return self.split()[index].peer()


class Stream(Call):
    """A streaming call, which responds with ``send`` instead of ``reply``."""

    __slots__ = ()

    @abstractmethod
    def send(self, message: bytes) -> None:
        """Queue one message (T-03, T-04). Raises: nothing."""

    @abstractmethod
    def writable(self) -> bool:
        """Return True if the send queue has room. Raises: nothing."""

    @abstractmethod
    def finish(self) -> None:
        """Close the stream with OK after any queued messages. Raises: nothing."""


class StreamHandler:
    """Callbacks for stream events. The defaults do nothing."""

    def on_message(self, message: bytes) -> None:
        """Called for each message from the client."""

    def on_half_close(self) -> None:
        """Called when the client has finished sending."""

    def on_cancel(self) -> None:
        """Called on client disconnect, deadline expiry or server shutdown."""

    def on_writable(self) -> None:
        """Called when the stream becomes writable again."""

    def on_answered(self, message: bytes) -> None:
        """Called first, for a message that a ``ShortStreamFunction`` has answered."""


UnaryFunction = Callable[[Call, bytes], None]
BatchFunction = Callable[[CallBatch, Sequence[bytes]], bool]
StreamFunction = Callable[[Stream], StreamHandler]
AnswerFunction = Callable[[Mapping[str, str], Sequence[bytes]], Sequence[bytes]]


class ShortStreamFunction(msgspec.Struct, frozen=True):
    """A ``StreamFunction`` with a faster way to serve streams of a single request.

    Transports may ignore that way. A wrapper that does not know of it hides it, and so
    still sees every stream.
    """

    open: StreamFunction
    answer: AnswerFunction
    """Takes the metadata and the first messages of up to ``BATCH_CALLS_MAX`` streams.

    Returns the responses for any number of the first streams, and has done nothing for
    the others. An answered stream ends with OK when its client half-closes it. If it
    goes on instead, the transport soon opens it, and calls ``on_answered``.
    """

    def __call__(self, stream: Stream) -> StreamHandler:
        """Open a stream. Raises: as ``open``."""
        return self.open(stream)


class MethodKind(StrEnum):
    """A method's streaming mode."""

    UNARY = "unary"
    SERVER_STREAM = "server-stream"
    """``on_message`` is called once, for the request; ``on_half_close`` may follow."""
    BIDI_STREAM = "bidi-stream"


class CallCounts:
    """Per-method gRPC call counters, updated by the transports."""

    __slots__ = ("failed", "started", "succeeded")

    def __init__(self) -> None:
        self.started = 0
        self.succeeded = 0
        self.failed: dict[int, int] = {}
        """Keyed by status code."""

    def fail(self, code: int) -> None:
        """Record a failed call. Raises: nothing."""
        self.failed[code] = self.failed.get(code, 0) + 1


class Traffic:
    """Byte counters for gRPC client traffic."""

    __slots__ = ("received", "sent")

    def __init__(self) -> None:
        self.received = 0
        self.sent = 0


class Method(msgspec.Struct, frozen=True):
    """An entry in the service table."""

    path: str
    """``/package.Service/Method``."""
    kind: MethodKind
    unary: UnaryFunction | None = None
    stream: StreamFunction | None = None
    counts: CallCounts = msgspec.field(default_factory=CallCounts)
    batch: BatchFunction | None = None
    """A faster way to serve several unary calls that have identical metadata.

    Takes the calls and their messages. If it returns False, it has done nothing, and
    each call must go to ``unary``. If it raises, unfinished calls fail with INTERNAL.
    Transports may ignore it.
    """


ServiceTable = Mapping[str, Method]
"""Methods by path."""


class HttpBody(ABC):
    """A streamed response body, which the transport pulls as the client reads."""

    @abstractmethod
    def start(self, wake: Callable[[], None]) -> None:
        """Register a callback for new data. It may be called from within ``take``.

        Raises: nothing.
        """

    @abstractmethod
    def take(self) -> bytes | None:
        """Return the next chunk, b"" if none is ready, or None at the end.

        Raises: nothing.
        """

    @abstractmethod
    def close(self) -> None:
        """Stop producing data after the client disconnects. Raises: nothing."""


HttpAnswer = Callable[[int, Mapping[str, str], bytes | HttpBody], None]
"""Sends the response status, headers and body. Call it once."""


class HttpUpload(ABC):
    """A request body that the handler reads while it arrives."""

    buffer: bytearray
    """The bytes that have arrived, and have not been taken. Do not modify it."""
    is_complete: bool
    """True once the client has sent the whole body."""

    @abstractmethod
    def start(self, wake: Callable[[], None]) -> None:
        """Register a callback for more data, and for the end. Raises: nothing."""

    @abstractmethod
    def take(self, count: int) -> bytes:
        """Remove and return the first bytes of ``buffer``. Raises: nothing."""


class HttpReply(ABC):
    """An ``HttpAnswer`` that can make a large response wait, as a ``Call`` can."""

    upload: HttpUpload | None = None
    """Set instead of the request's body; see ``ServeOptions.upload_paths``."""

    @abstractmethod
    def __call__(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        """See ``HttpAnswer``. Raises: nothing."""

    @abstractmethod
    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        """See ``Call.claim_room``. Raises: nothing."""


GiveUp = Callable[[], None]
"""Called if the client disconnects before the response is sent."""


class HttpHandler(Protocol):
    """Handles plain HTTP requests of any protocol version."""

    def serve(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes,
        answer: HttpAnswer,
        *,
        secure: bool = False,
    ) -> GiveUp | None:
        """Handle a request, responding now or later. Raises: nothing.

        ``target`` is the path and query, header names are lowercase, and ``secure`` is
        True if the request came over TLS. The transport should add the client's address
        as the header ``:peer``, and must not let a client set it.
        """
        ...

    def drain(self) -> None:
        """Finish streaming responses before shutdown. Raises: nothing."""
        ...


class TransportCapabilities(msgspec.Struct, frozen=True):
    """The features that a transport supports."""

    clients: bool = False
    peers: bool = False
    etcd_peers: bool = False
    """True if peers may be etcd servers; see ``interfaces.etcd_peers``."""
    tls: bool = False
    """True if ``ServeOptions.tls`` is honored. If not, configuring TLS is an error."""
    http: bool = False
    """True if the transport also serves plain HTTP (``ServeOptions.http``)."""
    channel_schemes: Sequence[str] = ()
    """The URL schemes of ``open_channel``, and of the transport's listeners and peers."""
    groups_calls: bool = False
    """True if calls that arrive together are dispatched in one event loop iteration.

    A lone call then implies that no others are queued, so the member can sync its log
    on the loop, which is cheaper than switching threads. Otherwise, under load, the
    member waits briefly for a batch to build up.
    """
    checks_descriptors: bool = False
    """True if a new client's descriptor must be below ``open_file_limit.ceiling()``.

    Otherwise the transport gets a share of the descriptors, and should accept at most
    ``open_file_limit.available()`` connections.
    """
    tls_schemes: Sequence[str] = ()
    """Those of the transport's own schemes that always use TLS, such as ``wss``.

    The server requires a certificate for them, and allows ``client-cert-auth``.
    """
    ignores_keepalive: bool = False
    """True if servers and channels do not detect silent connections (T-18, H-10)."""
    http_ports: bool = False
    """True if it can serve the ports that have only plain HTTP; this needs ``http``.

    Those are the ports for metrics and for HTTP clients, and the client ports during a
    slow start (T-23). Otherwise, or for a scheme that it lacks, "grpc" serves them.
    """


class TlsLimits(msgspec.Struct, frozen=True):
    """Allowed TLS versions and cipher suites, named as in etcd's flags."""

    min_version: str = "TLS1.2"
    max_version: str = ""
    """Defaults to the latest version."""
    cipher_suites: Sequence[str] = ()
    """Applies to TLS 1.2 only; empty uses the TLS library's defaults."""


class TlsOptions(msgspec.Struct, frozen=True):
    """TLS settings for a client listener. Files are PEM."""

    cert_file: str
    key_file: str
    trusted_ca_file: str = ""
    client_cert_auth: bool = False
    allowed_cns: Sequence[str] = ()
    """Common names that client certificates may have; empty allows any."""
    allowed_hostnames: Sequence[str] = ()
    """Client certificates must be valid for one of these; empty allows any."""
    crl_file: str = ""
    """Revocation list for client certificates, PEM or DER."""
    limits: TlsLimits = TlsLimits()
    checks_address: bool = False
    """A client's certificate must name its address, or a host that has it (T-23)."""


class ServeOptions(msgspec.Struct, frozen=True):
    """Settings for serving clients."""

    urls: Sequence[str]
    """``http[s]://host:port`` or ``unix:///path``; port 0 picks a free port."""
    request_bytes_max: int = 1_572_864 + 524_288
    """Request size limit. Larger requests fail with RESOURCE_EXHAUSTED and the message
    "grpc: received message larger than max (SIZE vs. LIMIT)".
    """
    concurrent_streams_max: int = 0
    """Concurrent calls allowed per connection, or 0 for no limit. Excess calls wait, or
    fail before reaching the service, so they are safe to retry.
    """
    keepalive_min_time_s: float = 5.0
    keepalive_interval_s: float = 7200.0
    keepalive_timeout_s: float = 20.0
    tls: TlsOptions | None = None
    traffic: Traffic = msgspec.field(default_factory=Traffic)
    """Byte counters for the transport to update, if it can."""
    http: HttpHandler | None = None
    """Handles plain HTTP on the same addresses, if the transport supports it."""
    http1_only: bool = False
    """Refuse HTTP/2, so that gRPC clients cannot connect (T-23)."""
    upload_paths: frozenset[str] = frozenset()
    """A plain request for one of these may be served before its body is complete."""


class ClientConnection(ABC):
    """An open connection of a client, for operators to see and to control."""

    @abstractmethod
    def peer(self) -> str:
        """Return its calls' ``Call.peer``, which no other has. Raises: nothing."""

    @abstractmethod
    def age_s(self) -> float:
        """Return the time since it was accepted. Raises: nothing."""

    @abstractmethod
    def metadata(self) -> Mapping[str, str]:
        """Return its latest token and its certificate's name, as metadata. Raises: nothing."""

    @abstractmethod
    def pause(self, seconds: float) -> None:
        """Stop reading for a while, unless it is paused already. Raises: nothing."""

    @abstractmethod
    def abort(self) -> None:
        """Close it at once, which cancels its calls. Raises: nothing."""


class ClientServer(ABC):
    """A running listener for clients."""

    @abstractmethod
    def addresses(self) -> Sequence[str]:
        """Return the listen URLs with their actual ports. Raises: nothing."""

    def client_connections(self) -> Sequence[ClientConnection]:
        """Return the open connections; by default, none are known. Raises: nothing."""
        return ()

    def open_answered_streams(self) -> None:
        """Open the streams that a ``ShortStreamFunction`` has answered. Raises: nothing."""
        return

    @abstractmethod
    async def drain(self, grace_s: float) -> None:
        """Give in-flight calls up to ``grace_s`` to finish, then close.

        Streams get ``on_cancel``. New calls on open connections fail with
        ``errors.STOPPED`` without reaching the service. Raises: nothing.
        """


class Transport(ABC):
    """Creates servers and client channels for one wire protocol."""

    capabilities: TransportCapabilities

    @abstractmethod
    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> ClientServer:
        """Listen and serve the table.

        Raises:
            ConfigError: an address or certificate is unusable; the message names it.
        """

    def open_channel(self, url: str, options: ChannelOptions) -> Channel:
        """Return a channel to a server. It connects on first use.

        Raises:
            ConfigError: the URL or a TLS file is unusable, or there is no client side.
        """
        raise ConfigError(
            f"{type(self).__name__} has no client; use another transport for {url}"
        )

    def dial_blocking(self, url: str, timeout_s: float | None) -> BlockingLink:
        """Connect to a Unix socket; each wait for the server lasts up to ``timeout_s``.

        Only "tcp" is asked for this, by shared stores.

        Raises:
            NotSent: the server cannot be reached.
            ConfigError: the transport has no such client.
        """
        raise ConfigError(f"{type(self).__name__} has no blocking client for {url}")
