"""Clients that stop at any stage delay neither other clients nor SIGTERM."""

from __future__ import annotations

import base64
import json
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from revstore_http2.codes import PREFACE
from tests.support.server import start_server
from tests.support.servers.raw_http import LOCAL, VERSION, is_ok, lenient, post
from tests.support.tls.certificates import make_identity

EVERYTHING = b'{"key": "AA==", "range_end": "AA=="}'
WATCH = b'{"create_request": {"key": "AA==", "range_end": "AA==", "start_revision": 1}}'
STALLS = (
    b"",
    PREFACE[:10],
    PREFACE + b"\0\0",
    b"GET /version HTTP/1.1\r\nhost",
    post("/v3/kv/put", b"{}")[:-1],
    post("/v3/kv/range", EVERYTHING),
    post("/v3/watch", WATCH),
    post("/v3/maintenance/snapshot", b""),
)


@pytest.mark.slow
def test_stalled_clients(tmp_path: Path) -> None:
    """Unfinished handshakes and requests, and unread responses, hold up nothing."""
    cert, key = make_identity(tmp_path, LOCAL).pair
    urls = f"http://{LOCAL}:0,https://{LOCAL}:0"
    flags = {"listen_client_urls": urls, "cert_file": cert, "key_file": key}
    with (
        start_server("lmdb", tmp_path / "data", **flags) as server,
        ExitStack() as stack,
    ):
        plain, secure = (
            (LOCAL, int(url.rpartition(":")[2])) for url in server.ready["addresses"]
        )
        value = base64.b64encode(bytes(1_000_000)).decode()
        for number in range(6):  # More than the socket buffers hold.
            put = json.dumps({"key": f"AAA{number}", "value": value})
            assert is_ok(plain, post("/v3/kv/put", put.encode()))
        for address, data in (
            *((plain, data) for data in STALLS),
            *((secure, data) for data in (b"", b"\x16\x03\x01\x02")),
        ):
            sock = stack.enter_context(socket.create_connection(address, 60))
            sock.sendall(data)
            if data in STALLS[-3:]:
                assert sock.recv(12) == b"HTTP/1.1 200"
        assert is_ok(plain, post("/v3/kv/put", b'{"key": "YQ=="}'))
        assert is_ok(secure, VERSION, lenient(None))
        assert server.stop() == 0
