"""Sends HTTP/1.1 requests over a socket, with or without TLS."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.support.process import READY_S
from tests.support.tls.certificates import Identity

LOCAL = "127.0.0.1"
VERSION = b"GET /version HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"


def post(path: str, body: bytes, header: str = "x: y") -> bytes:
    head = f"POST {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{header}\r\n"
    return head.encode() + b"content-length: %d\r\n\r\n%b" % (len(body), body)


def connect(address: tuple[str, int] | Path) -> socket.socket:
    if isinstance(address, tuple):
        return socket.create_connection(address, READY_S)
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(READY_S)
    sock.connect(str(address))
    return sock


def exchange(address: Any, request: bytes, tls: ssl.SSLContext | None = None) -> bytes:
    """Return the start of the response, or nothing if the connection fails."""
    with (
        suppress(ConnectionError, ssl.SSLError),
        connect(address) as raw,
        tls.wrap_socket(raw) if tls else raw as sock,
    ):
        sock.sendall(request)
        return sock.recv(4096)
    return b""


def is_ok(address: Any, request: bytes, tls: ssl.SSLContext | None = None) -> bool:
    return exchange(address, request, tls)[8:13] == b" 200 "


def lenient(identity: Identity | None, *, server: bool = False) -> ssl.SSLContext:
    """Return a context that presents any certificate and verifies none."""
    context = ssl.SSLContext(
        ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT
    )
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_ciphers("ALL:@SECLEVEL=0")
    if identity is not None:
        context.load_cert_chain(*identity.pair)
    return context
