"""Listening sockets for a protocol, either on all URLs or on none.

``asyncio.Server`` has two defects. If it is closed while a connection is being
accepted, that connection is never closed (``Server._attach`` in Python 3.11). And it
does not report failed TLS handshakes, which operators need to see.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
import ssl
import stat
from collections.abc import Callable, Sequence
from typing import Literal

from revstore.common import descriptors, logs
from revstore.errors import ConfigError
from revstore.interfaces.peers import PeerOptions
from revstore.interfaces.transport import ServeOptions, TlsOptions
from revstore_net.addresses import Address, numeric_host, unix_socket_in_use

_log = logs.get(__name__)

BACKLOG = 512
ACCEPT_MAX = 64
"""Connections accepted per event loop iteration."""
ACCEPT_RETRY_S = 1.0
"""Pause after the process ran out of file descriptors."""
REFUSALS_LOG_S = 10.0
"""Minimum interval between log messages about rejected connections."""
HANDSHAKE_TIMEOUT_S = 10.0
CLOSE_S = 1.0
"""Timeout for the start and for the end of TLS."""

_EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


ParseUrl = Callable[[str], Address]
"""Parses a URL to listen on. Raises: ConfigError."""


def client_addresses(
    options: ServeOptions, parse: ParseUrl
) -> tuple[list[Address], TlsOptions | None]:
    """Return the addresses for clients, and the TLS options that they need.

    Raises:
        ConfigError: there is no address, or one needs TLS and there is no certificate.
    """
    if not options.urls:
        raise ConfigError("no client URL to listen on; name at least one")
    addresses = [parse(url) for url in options.urls]
    secret = next((address for address in addresses if address.tls), None)
    if secret is None:
        return addresses, None
    if options.tls is None:
        raise ConfigError(
            f"listen URL {secret.url!r} needs a certificate and a key; name both files"
        )
    return addresses, options.tls


def peer_addresses(options: PeerOptions, parse: ParseUrl) -> list[Address]:
    """Return the addresses for other members.

    Raises:
        ConfigError: there is no address, or one needs TLS and there is no certificate.
    """
    if not options.urls:
        raise ConfigError("no peer URL to listen on; name at least one")
    addresses = [parse(url) for url in options.urls]
    secret = next((address for address in addresses if address.tls), None)
    if secret is not None and options.tls is None:
        raise ConfigError(
            f"peer URL {secret.url!r} needs a certificate, a key and a trusted CA; "
            "name the three files"
        )
    return addresses


class Listener:
    """The listening sockets of one server, for clients or for other members.

    Some file descriptors are reserved for storage, more of them from clients.
    """

    def __init__(self, endpoint: Literal["client", "peer"] = "client") -> None:
        self._endpoint = endpoint
        self._reserved = descriptors.RESERVED
        if endpoint == "peer":
            self._reserved = descriptors.RESERVED_FROM_MEMBERS
        self._ceiling = 0
        self._refused = 0
        """Connections rejected since the last log message."""
        self._refusal_logged = -REFUSALS_LOG_S
        self.urls: list[str] = []
        self._loop = asyncio.get_running_loop()
        self._sockets: list[socket.socket] = []
        self._paths: list[str] = []
        self._arrivals: dict[asyncio.Task[None], socket.socket] = {}
        self._handshakes: set[asyncio.Task[None]] = set()
        """The accept tasks that are in a TLS handshake."""
        self._timers: set[asyncio.TimerHandle] = set()
        self._factory: Callable[[], asyncio.Protocol] = asyncio.Protocol

    async def open(
        self,
        addresses: Sequence[Address],
        factory: Callable[[], asyncio.Protocol],
        context: ssl.SSLContext | None,
    ) -> None:
        """Listen on each address.

        Raises:
            ConfigError: an address cannot be used; no socket is open then.
        """
        self._factory = factory
        self._ceiling = descriptors.ceiling(self._reserved)
        try:
            for address in addresses:
                bound = _bind_path(address) if address.path else _bind(address)
                self._sockets.append(bound)
                if address.path:
                    self._paths.append(address.path)
                    self.urls.append(address.url)
                else:
                    self.urls.append(address.bound_url(bound.getsockname()[1]))
                try:
                    bound.listen(BACKLOG)
                except OSError as error:
                    raise _cannot_listen(address, error) from error
                self._watch(bound, context if address.tls else None)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Stop listening; connections stay open. Call ``settle`` next."""
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        for bound in self._sockets:
            self._loop.remove_reader(bound.fileno())
            bound.close()
        self._sockets.clear()
        # Cancel only handshakes; the others finish in a moment. If a task whose
        # protocol is already connected were cancelled, uvloop would never report the
        # end of the connection.
        for task in self._handshakes:
            task.cancel()
        for path in self._paths:
            with contextlib.suppress(OSError):
                os.unlink(path)
        self._paths.clear()

    async def settle(self) -> None:
        """Wait until no connection is being accepted any more."""
        if self._arrivals:
            await asyncio.wait(tuple(self._arrivals))

    def _watch(self, bound: socket.socket, context: ssl.SSLContext | None) -> None:
        self._loop.add_reader(bound.fileno(), self._accept, bound, context)

    def _accept(self, bound: socket.socket, context: ssl.SSLContext | None) -> None:
        for _ in range(ACCEPT_MAX):
            try:
                sock, _address = bound.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                _log.error("cannot accept connections", reason=str(error))
                if error.errno in _EXHAUSTED:
                    self._pause(bound, context)
                return
            if sock.fileno() >= self._ceiling:
                self._reject(sock)
                continue
            sock.setblocking(False)
            task = self._loop.create_task(self._establish(sock, context))
            self._arrivals[task] = sock
            if context is not None:
                self._handshakes.add(task)
            task.add_done_callback(self._on_established)

    def _reject(self, sock: socket.socket) -> None:
        """Close a connection, because the remaining file descriptors are reserved."""
        peer = _name_of(sock)
        sock.close()
        self._refused += 1
        now = self._loop.time()
        if now - self._refusal_logged >= REFUSALS_LOG_S:
            _log.warn(
                "connections rejected: the limit of open files is reached; raise it "
                "(ulimit -n, LimitNOFILE) or close idle clients",
                count=self._refused,
                last=peer,
                connections_max=self._ceiling,
                kept_for_storage=self._reserved,
            )
            self._refused = 0
            self._refusal_logged = now

    async def _establish(
        self, sock: socket.socket, context: ssl.SSLContext | None
    ) -> None:
        peer = _name_of(sock)  # A closed socket has no name.
        try:
            await self._loop.connect_accepted_socket(
                self._factory,
                sock,
                ssl=context,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S if context else None,
                ssl_shutdown_timeout=CLOSE_S if context else None,
            )
        except (OSError, TimeoutError) as error:
            reason = str(error) or type(error).__name__
            message = f"rejected connection on {self._endpoint} endpoint"
            _log.warn(message, peer=peer, reason=reason)
            sock.close()

    def _on_established(self, task: asyncio.Task[None]) -> None:
        sock = self._arrivals.pop(task)
        self._handshakes.discard(task)
        if task.cancelled():
            sock.close()

    def _pause(self, bound: socket.socket, context: ssl.SSLContext | None) -> None:
        self._loop.remove_reader(bound.fileno())

        def resume() -> None:
            self._timers.discard(timer)
            self._watch(bound, context)

        timer = self._loop.call_later(ACCEPT_RETRY_S, resume)
        self._timers.add(timer)


def _name_of(sock: socket.socket) -> str:
    try:
        return str(sock.getpeername())
    except OSError:
        return "unknown"


def _bind(address: Address) -> socket.socket:
    host = numeric_host(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # Name the protocol: only then does asyncio disable Nagle's algorithm.
    bound = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        bound.setblocking(False)
        # Allow a restart while old connections are still closing. This does not allow
        # two servers to share a port.
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind((host, address.port))
    except OSError as error:
        bound.close()
        raise _cannot_listen(address, error) from error
    return bound


def _bind_path(address: Address) -> socket.socket:
    path = address.path
    if unix_socket_in_use(path):
        raise ConfigError(
            f"cannot listen on {address.url!r}: another server is using it"
        )
    bound = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        bound.setblocking(False)
        with contextlib.suppress(FileNotFoundError):
            if stat.S_ISSOCK(os.stat(path).st_mode):
                os.unlink(path)
        bound.bind(path)
    except OSError as error:
        bound.close()
        raise _cannot_listen(address, error) from error
    return bound


def _cannot_listen(address: Address, error: OSError) -> ConfigError:
    reason = error.strerror or str(error)
    return ConfigError(f"cannot listen on {address.url!r}: {reason}")
