"""Over HTTP/2, gateway clients keep sending on one request, as they do with etcd."""

import json
import socket
import ssl

import pytest
from h2.connection import H2Connection
from h2.events import DataReceived

from revstore_member.server.self_signed import self_signed_pair
from tests.support.etcd import free_ports, needs_tools, start_etcd, tool
from tests.support.server import start_server

pytestmark = [pytest.mark.etcd, pytest.mark.slow, needs_tools]

GRANT, RENEW, WATCH = 1, 3, 5
PATHS = {GRANT: "/v3/lease/grant", RENEW: "/v3/lease/keepalive", WATCH: "/v3/watch"}
REQUESTS = [
    (GRANT, {"ID": 7, "TTL": 60}),
    (RENEW, {"ID": 7}),
    (WATCH, {"create_request": {"key": "YQ==", "watch_id": 4}}),
    (RENEW, {"ID": 8}),
    (WATCH, {"progress_request": {}}),
    (WATCH, {"cancel_request": {"watch_id": 4}}),
    (RENEW, {"ID": 7}),
]


def converse(port, certificate):
    """Send each request only after the previous one's response, and return those."""
    tls = ssl.create_default_context(cafile=certificate)
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    tls.set_alpn_protocols(["h2"])
    http = H2Connection()
    http.initiate_connection()
    for stream, path in PATHS.items():
        head = {":method": "POST", ":scheme": "https", ":path": path, ":authority": "h"}
        http.send_headers(stream, list(head.items()))
    responses = []
    plain = socket.create_connection(("127.0.0.1", port), 30)
    with tls.wrap_socket(plain, server_hostname="127.0.0.1") as sock:
        for stream, request in REQUESTS:
            http.send_data(stream, json.dumps(request).encode(), stream == GRANT)
            body = b""
            while not body.rstrip().endswith(b"}"):
                sock.sendall(http.data_to_send())
                data = sock.recv(65536)
                assert data
                events = http.receive_data(data)
                body += b"".join(e.data for e in events if isinstance(e, DataReceived))
            response = json.loads(body)
            del response.get("result", response)["header"]
            responses.append(response)
    return responses


def test_requests_follow_responses(tmp_path):
    """Renewals and watches are served while their request's body is still open."""
    certificate, key = self_signed_pair(tmp_path, ["127.0.0.1"], 1)
    results = []
    for name, port in zip(("etcd", "revstore"), free_ports(2), strict=True):
        url = f"https://127.0.0.1:{port}"
        flags = {"cert_file": certificate, "key_file": key}
        flags |= {"listen_client_urls": url, "advertise_client_urls": url}
        if name == "etcd":
            server = start_etcd(tmp_path / name, binary=tool("etcd"), **flags)
        else:
            server = start_server("lmdb", tmp_path / name, **flags)
        with server:
            results.append(converse(port, certificate))
    assert results[0] == results[1]
    assert results[1][-1] == {"result": {"ID": "7", "TTL": "60"}}
