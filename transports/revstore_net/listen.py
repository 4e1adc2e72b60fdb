"""Listening sockets.

We avoid ``asyncio.Server`` for two reasons. It leaks a connection that is being
accepted while the server closes (``Server._attach`` in Python 3.11), and it does not
report failed TLS handshakes, which operators need to see.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
import ssl
import stat
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Literal

from revstore.errors import ConfigError
from revstore.interfaces.peers import PeerOptions
from revstore.interfaces.plugin_tools import get_logger, open_file_limit, socket_name
from revstore.interfaces.transport import ServeOptions, TlsOptions
from revstore_net.addresses import Address, ParseUrl, host_port, numeric_host
from revstore_net.idle_connections import idle_connections
from revstore_net.link import CLOSE_S, HANDSHAKE_TIMEOUT_S, source_host

if TYPE_CHECKING:
    from revstore_net.tls import FileContext
    from revstore_net.watched_files import Poller

_log = get_logger(__name__)

BACKLOG = 512
ACCEPT_MAX = 64
"""Connections accepted per event loop iteration."""
ACCEPT_RETRY_S = 1.0
"""How long to stop accepting after running out of file descriptors."""
REJECTION_LOG_INTERVAL_S = 10.0

KEEPALIVE_IDLE_S = 30
"""As in etcd, the kernel probes idle connections, to detect hosts that are gone."""

_WILDCARDS = ("0.0.0.0", "::")
_HUNG_UP = (ConnectionResetError, BrokenPipeError, ssl.SSLEOFError)
_RESOURCE_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


Audience = Literal["client", "peer"]


def listen_addresses(
    options: ServeOptions | PeerOptions, parse: ParseUrl
) -> list[Address]:
    """Parse and validate the listen URLs. Raises: ConfigError."""
    kind = "peer" if isinstance(options, PeerOptions) else "client"
    if not options.urls:
        raise ConfigError(f"no {kind} URL to listen on; specify at least one")
    addresses = [parse(url) for url in options.urls]
    for address in addresses:
        if address.tls and options.tls is None:
            raise ConfigError(
                f"{kind} URL {address.url!r} needs a certificate and a key"
            )
    return addresses


def client_addresses(
    options: ServeOptions, parse: ParseUrl
) -> tuple[list[Address], TlsOptions | None]:
    """Return the listen addresses, plus the TLS options if any address uses TLS."""
    addresses = listen_addresses(options, parse)
    return addresses, options.tls if any(a.tls for a in addresses) else None


def check_unix_socket_unused(address: Address) -> None:
    """Raise ConfigError if another server is listening on the Unix socket."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            with socket_name(address.path) as path:
                probe.connect(path)
        except BlockingIOError:
            pass  # A server is listening, but its queue is full.
        except OSError:
            return
    raise ConfigError(f"cannot listen on {address.url!r}: another server is using it")


class BaseListener(ABC):
    """Accepts the connections of either clients or peers.

    Some file descriptors are reserved for storage. Clients hit the limit before peers.
    """

    def __init__(self, endpoint: Audience) -> None:
        self.urls: list[str] = []
        """The listen URLs with their actual ports."""
        self._loop = asyncio.get_running_loop()
        self._endpoint = endpoint
        self._reserved_fds = open_file_limit.RESERVED
        if endpoint == "peer":
            self._reserved_fds = open_file_limit.UNAVAILABLE_TO_PEERS
        self._rejected = 0
        """Connections rejected since the last log message."""
        self._last_logged = -REJECTION_LOG_INTERVAL_S

    @abstractmethod
    async def start(
        self,
        addresses: Sequence[Address],
        factory: Callable[[], asyncio.Protocol],
        context: FileContext | None,
    ) -> None:
        """Listen on all of the addresses or none of them. Raises: ConfigError."""

    @abstractmethod
    def close(self) -> None:
        """Stop accepting; connections stay open. Call ``wait_closed`` next."""

    @abstractmethod
    async def wait_closed(self) -> None:
        """Wait for in-progress accepts to finish."""

    async def release(self) -> None:  # noqa: B027 - optional hook
        """Free what the connections needed, once they are closed."""

    def _log_file_limit(self, peer: str, connections_max: int) -> None:
        """Report a connection that was rejected for lack of file descriptors."""
        self._rejected += 1
        now = self._loop.time()
        if now - self._last_logged >= REJECTION_LOG_INTERVAL_S:
            _log.warn(
                "connections rejected: open file limit reached; raise it "
                "(ulimit -n, LimitNOFILE) or close idle clients",
                count=self._rejected,
                last=peer,
                connections_max=connections_max,
                reserved_for_storage=self._reserved_fds,
            )
            self._rejected = 0
            self._last_logged = now

    def _log_failed_handshake(self, peer: str, error: Exception) -> None:
        reason = str(error) or type(error).__name__
        message = f"rejected connection on {self._endpoint} endpoint"
        # TCP health checks connect and hang up.
        log = _log.debug if isinstance(error, _HUNG_UP) else _log.warn
        log(message, peer=peer, reason=reason)


class Listener(BaseListener):
    """A server's listening sockets.

    At the limit, a new connection replaces the longest idle one, or else is rejected.
    """

    def __init__(self, endpoint: Audience = "client") -> None:
        super().__init__(endpoint)
        self._fd_limit = 0
        self._sockets: list[socket.socket] = []
        self._paths: list[str] = []
        self._accepting: dict[asyncio.Task[None], socket.socket] = {}
        self._handshakes: set[asyncio.Task[None]] = set()
        self._timers: set[asyncio.TimerHandle] = set()
        self._idle = idle_connections()
        self._replacing: set[asyncio.Task[None]] = set()
        self._factory: Callable[[], asyncio.Protocol] = asyncio.Protocol
        self._poller: Poller | None = None

    async def start(
        self,
        addresses: Sequence[Address],
        factory: Callable[[], asyncio.Protocol],
        context: FileContext | None,
    ) -> None:
        self._factory = factory
        self._fd_limit = open_file_limit.ceiling(self._reserved_fds)
        try:
            for address in addresses:
                sock = self._listen(address, addresses)
                self._start_accepting(sock, context if address.tls else None)
        except OSError as error:
            self.close()
            reason = error.strerror or str(error)
            raise ConfigError(f"cannot listen on {address.url!r}: {reason}") from error
        except BaseException:
            self.close()
            raise
        if context is not None:
            from revstore_net.watched_files import Poller

            self._poller = Poller(context.watched)

    def close(self) -> None:
        if self._poller is not None:
            self._poller.close()
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        for listener in self._sockets:
            self._loop.remove_reader(listener.fileno())
            listener.close()
        self._sockets.clear()
        # Cut the TLS connections that are still being accepted, though input that has
        # already arrived is delivered; the other tasks are about to finish. If a task
        # were cancelled after its protocol connects, uvloop would never call
        # connection_lost, and asyncio could close the transport twice (``BaseLink``).
        for task in self._handshakes:
            with contextlib.suppress(OSError):
                self._accepting[task].shutdown(socket.SHUT_RDWR)
        for path in self._paths:
            with contextlib.suppress(OSError):
                os.unlink(path)
        self._paths.clear()

    async def wait_closed(self) -> None:
        if self._replacing:
            await asyncio.wait(tuple(self._replacing))
        if self._accepting:
            await asyncio.wait(tuple(self._accepting))

    def _listen(self, address: Address, others: Sequence[Address]) -> socket.socket:
        if address.path:
            check_unix_socket_unused(address)
            with contextlib.suppress(FileNotFoundError):
                if stat.S_ISSOCK(os.stat(address.path).st_mode):
                    os.unlink(address.path)
            sock = socket.socket(socket.AF_UNIX)
            self._sockets.append(sock)
            with socket_name(address.path) as path:
                sock.bind(path)
            self._paths.append(address.path)
            self.urls.append(address.url)
        else:
            host = numeric_host(address)
            # As in Go, a wildcard accepts both IPv4 and IPv6, unless the port has a
            # separate URL for the other family.
            families = {":" in a.host for a in others if a.port == address.port}
            dual_stack = host in _WILDCARDS and (len(families) == 1 or not address.port)
            if dual_stack and not socket.has_dualstack_ipv6():
                host, dual_stack = "0.0.0.0", False
            elif dual_stack:
                host = "::"
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            # asyncio only disables Nagle's algorithm if the protocol is explicit.
            sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
            self._sockets.append(sock)
            # Allow a restart while old connections are still closing. This does not
            # let two servers share a port.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not dual_stack)
            # Accepted connections inherit these options.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            if option := getattr(socket, "TCP_KEEPIDLE", None):
                sock.setsockopt(socket.IPPROTO_TCP, option, KEEPALIVE_IDLE_S)
            sock.bind(_socket_address(host, address.port))
            self.urls.append(address.bound_url(sock.getsockname()[1]))
        sock.setblocking(False)
        sock.listen(BACKLOG)
        return sock

    def _start_accepting(
        self, listener: socket.socket, context: FileContext | None
    ) -> None:
        self._loop.add_reader(listener.fileno(), self._accept, listener, context)

    def _accept(self, listener: socket.socket, context: FileContext | None) -> None:
        for _ in range(ACCEPT_MAX):
            try:
                sock, _address = listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                _log.error("cannot accept connections", reason=str(error))
                if error.errno in _RESOURCE_ERRNOS:
                    self._pause(listener, context)
                return
            if sock.fileno() < self._fd_limit:
                self._admit(sock, context)
            elif self._idle:
                # Accept no more for now, as each would take a reserved descriptor.
                self._loop.remove_reader(listener.fileno())
                task = self._loop.create_task(
                    self._replace_idle(sock, listener, context)
                )
                self._replacing.add(task)
                task.add_done_callback(self._replacing.discard)
                return
            else:
                self._reject(sock)

    def _admit(self, sock: socket.socket, context: FileContext | None) -> None:
        sock.setblocking(False)
        task = self._loop.create_task(self._establish(sock, context))
        self._accepting[task] = sock
        if context is not None:
            self._handshakes.add(task)
        task.add_done_callback(self._on_established)

    async def _replace_idle(
        self, sock: socket.socket, listener: socket.socket, context: FileContext | None
    ) -> None:
        """Move a new connection to an idle one's descriptor, then accept again."""
        # Another listener or a file can take the freed descriptor first.
        while sock.fileno() >= self._fd_limit and self._idle:
            await self._idle.close_longest_idle()
            sock = _move_down(sock)
        if listener not in self._sockets:  # We have stopped listening meanwhile.
            sock.close()
            return
        if sock.fileno() < self._fd_limit:
            self._admit(sock, context)
        else:
            self._reject(sock)
        self._start_accepting(listener, context)

    def _reject(self, sock: socket.socket) -> None:
        """Close a new connection because the remaining file descriptors are reserved."""
        peer = _peer_name(sock)
        sock.close()
        self._log_file_limit(peer, self._fd_limit)

    async def _establish(
        self, sock: socket.socket, context: FileContext | None
    ) -> None:
        peer = _peer_name(sock)  # getpeername fails once the socket is closed.
        try:
            if context is not None:
                await context.refresh()
            await self._loop.connect_accepted_socket(
                self._factory,
                sock,
                ssl=context,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S if context else None,
                ssl_shutdown_timeout=CLOSE_S if context else None,
            )
        except (OSError, TimeoutError) as error:
            self._log_failed_handshake(peer, error)
            sock.close()

    def _on_established(self, task: asyncio.Task[None]) -> None:
        sock = self._accepting.pop(task)
        self._handshakes.discard(task)
        if task.cancelled():
            sock.close()

    def _pause(self, listener: socket.socket, context: FileContext | None) -> None:
        self._loop.remove_reader(listener.fileno())

        def resume() -> None:
            self._timers.discard(timer)
            self._start_accepting(listener, context)

        timer = self._loop.call_later(ACCEPT_RETRY_S, resume)
        self._timers.add(timer)


def _move_down(sock: socket.socket) -> socket.socket:
    """Return the socket with the lowest free descriptor, if any is free."""
    try:
        moved = sock.dup()
    except OSError:
        return sock
    sock.close()
    return moved


def _peer_name(sock: socket.socket) -> str:
    try:
        peer = sock.getpeername()
    except OSError:
        return "unknown"
    return host_port(source_host(peer), peer[1]) if isinstance(peer, tuple) else "unix:"


def _socket_address(host: str, port: int) -> tuple[Any, ...]:
    """Return the argument for ``bind``, which needs an IPv6 zone as a number."""
    return socket.getaddrinfo(host, port, flags=socket.AI_NUMERICHOST)[0][4]
