"""Compares the JSON gateway with etcd 3.7's: status, content type and all fields."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from decimal import Decimal
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any

import pytest

from revstore_features.gateway.rules import RULES
from tests.etcd.clients.server_pair import start_servers
from tests.support.programs import run_program

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

SERVER_FIELDS = re.compile(
    "cluster_id|member_id|raft_term|ID|name|(peer|client)URLs|leader|hash|token|lease"
    "|raft(Index|AppliedIndex|Term)|dbSize(InUse|Quota)?|version|storageVersion"
    "|downgradeInfo"
)
"""Fields whose values differ between any two servers."""

BLOCKING_PATHS = {"/v3/election/observe", "/v3/election/campaign", "/v3/lock/lock"}
"""Paths that may not respond until another client acts."""

PATHS = sorted(
    path
    for path, rule in RULES.items()
    if not rule.client_streaming and path not in BLOCKING_PATHS
)


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


A, B, Z = b64("a"), b64("b"), b64("z")
PUT_A = {"key": A, "value": b64("1")}


def masked(value: Any) -> Any:
    """Replace the values that differ between servers."""
    if isinstance(value, dict):
        return {
            k: "*" if SERVER_FIELDS.fullmatch(k) else masked(v)
            for k, v in value.items()
        }
    if isinstance(value, list | tuple):
        return [masked(item) for item in value]
    return value


class GatewayClient:
    def __init__(self, address: str) -> None:
        self.address = address
        self.headers: dict[str, str] = {}
        self.lease = "0"

    def open(
        self, path: str, body: str, method: str = "POST", **headers: str
    ) -> HTTPResponse:
        """Send a request on a new connection."""
        connection = HTTPConnection(self.address, timeout=20)
        # With this header, the response takes ownership of the socket.
        headers = {"connection": "close", **self.headers, **headers}
        connection.request(method, path, body, headers)
        return connection.getresponse()

    def request(
        self, path: str, body: Any, method: str = "POST"
    ) -> tuple[int, str, Any]:
        """Return the response's status, content type and decoded body."""
        text = body if isinstance(body, str) else json.dumps(body)
        with self.open(path, text.replace("LEASE", self.lease), method) as response:
            content_type = response.getheader("content-type") or ""
            lines = response.read().decode().splitlines()
        return response.status, content_type, [json.loads(line) for line in lines]


@pytest.fixture(scope="module")
def clients(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[GatewayClient]]:
    with start_servers(tmp_path_factory.mktemp("gateway")) as servers:
        yield [GatewayClient(server.address) for server in servers]


@pytest.fixture
def fresh_clients(tmp_path: Path) -> Iterator[list[GatewayClient]]:
    """For tests that compare revisions, which drift apart on the shared servers.

    For example, etcd may leave the key of a lock request that timed out.
    """
    with start_servers(tmp_path) as servers:
        yield [GatewayClient(server.address) for server in servers]


def check_equal(
    clients: list[GatewayClient], path: str, body: Any, method: str = "POST"
) -> Any:
    """Check that both servers give the same response to a request, and return it."""
    ours, theirs = (client.request(path, body, method) for client in clients)
    assert masked(ours) == masked(theirs), (path, body, ours, theirs)
    return ours


CALLS: list[tuple[str, Any]] = [
    ("/v3/kv/put", PUT_A),
    ("/v3/kv/put", {**PUT_A, "prev_kv": True}),
    ("/v3/kv/put", {**PUT_A, "prevKv": True}),
    ("/v3/kv/put", {**PUT_A, "unknown": [{"x": 1}], "lease": None}),
    ("/v3/kv/put", {"key": B, "lease": "LEASE"}),
    ("/v3/kv/put", {"key": b64("c?>"), "value": b64("?>?>").replace("/", "_")}),
    ("/v3/kv/put", {"key": A, "lease": "77"}),
    ("/v3/kv/put", {}),
    ("/v3/kv/range", {"key": A}),
    ("/v3/kv/range", {"key": A, "range_end": Z, "limit": 1}),
    ("/v3/kv/range", {"key": A, "range_end": Z, "sort_order": "DESCEND"}),
    ("/v3/kv/range", {"key": A, "range_end": Z, "sort_order": 2, "sort_target": 1}),
    ("/v3/kv/range", {"key": A, "range_end": Z, "sort_order": "SIDEWAYS"}),
    ("/v3/kv/range", {"key": A, "revision": "1000"}),
    ("/v3/kv/range", {"key": A, "count_only": True}),
    ("/v3beta/kv/range", {"key": A}),
    (
        "/v3/kv/txn",
        {
            "compare": [{"key": A, "target": "VERSION", "version": "1"}],
            "success": [{"requestPut": PUT_A}],
            "failure": [{"request_range": {"key": A}}, {"request_put": PUT_A}],
        },
    ),
    ("/v3/kv/deleterange", {"key": A, "prev_kv": True}),
    ("/v3/kv/compaction", {"revision": 3}),
    ("/v3/kv/compaction", {"revision": "3"}),
    ("/v3/lease/timetolive", {"ID": "77"}),
    ("/v3/lease/keepalive", {"ID": "77"}),
    ("/v3/kv/lease/leases", ""),
    ("/v3/kv/lease/revoke", {"ID": "LEASE"}),
    ("/v3/maintenance/status", {}),
    ("/v3/cluster/member/list", {}),
    ("/v3/none", {}),
]


def test_responses_match_etcd(fresh_clients: list[GatewayClient]) -> None:
    """Valid and invalid calls return the same status and fields as on etcd."""
    for client in fresh_clients:
        client.lease = client.request("/v3/lease/grant", {"TTL": 300})[2][0]["ID"]
    for path, body in CALLS:
        check_equal(fresh_clients, path, body)


@pytest.mark.parametrize("path", PATHS)
def test_all_paths(clients: list[GatewayClient], path: str) -> None:
    """Every path accepts only POST, and rejects malformed bodies the way etcd does."""
    check_equal(clients, path, "", "GET")
    for body in ("[]", "{", '{"key": 5, "ID": "x", "name": 5}', '{"a":1,"a":2}', "5"):
        ours, theirs = (client.request(path, body) for client in clients)
        assert ours[:2] == theirs[:2], (path, body, ours, theirs)


@pytest.mark.parametrize("key", ["a!", "plain text", "YQ=", "YQ", "YQ==", "\u00e9"])
def test_invalid_base64(clients: list[GatewayClient], key: str) -> None:
    """Invalid base64 is rejected rather than decoded to some other key."""
    ours, theirs = (client.request("/v3/kv/range", {"key": key}) for client in clients)
    assert ours[0] == theirs[0], (key, ours, theirs)


ODD_VALUES = [
    r"null",
    r"true",
    r'"true"',
    r"0",
    r"1",
    r"-1",
    r"-0",
    r"1.0",
    r"1.5",
    r"1e0",
    r"10e-1",
    r"1e-1",
    r"0e99",
    r"1e18",
    r"1e19",
    r"1e400",
    r"1e-400",
    r"01",
    r"+1",
    r'"1"',
    r'"-1"',
    r'"1.0"',
    r'"1e2"',
    r'"+1"',
    r'"0x1"',
    r'"1_0"',
    r'""',
    r'"\u0661"',
    r'"\u00201"',
    r'"1\u0020"',
    r"2147483648",
    r"9223372036854775807",
    r"9223372036854775808",
    r"-9223372036854775809",
    r"18446744073709551616",
    r'"ASCEND"',
    r'"ascend"',
    r'"NOPUT"',
    r"[]",
    r"[null]",
    r'[0,"NODELETE","x"]',
    r"[[]]",
    r"[{}]",
    r"{}",
    r'{"key":1}',
    r'"YQ"',
    r'"YQ="',
    r'"YQ=="',
    r'"YR=="',
    r'"YQ==="',
    r'"YWJj===="',
    r'"="',
    r'"Y"',
    r'"YQ==YQ=="',
    r'"YWJj\n"',
    r'"YQ==\n"',
    r'"YQ\n\r"',
    r'"YQ==\r\n\r\n"',
    r'"YW\nJj"',
    r'"YW\u0020Jj"',
    r'"-_-_"',
    r'"+/+/"',
    r'"-/+_"',
    r'"\ud800"',
    r'"\udc00"',
    r'"\ud83d\ude00"',
    r'"\\ud800"',
    r'"\u0000"',
]
ODD_PLACES = {
    "/v3/kv/range": [
        f'{{"key": "AQ==", "{name}": %s}}'
        for name in ("range_end", "limit", "sort_order", "keys_only", "unknown")
    ],
    "/v3/kv/txn": [
        '{"compare": %s}',
        '{"success": [{"request_range": %s}]}',
        '{"compare": [{"key": "AQ==", "version": 0, "lease": %s}]}',
        '{"compare": [{"key": "AQ==", "range_end": null, "rangeEnd": %s}]}',
    ],
    "/v3/auth/user/get": ['{"name": %s}'],
    "/v3/cluster/member/update": ['{"ID": %s}'],
}


@pytest.mark.parametrize("path", ODD_PLACES)
def test_odd_values(clients: list[GatewayClient], path: str) -> None:
    """Every kind of field accepts and rejects the same JSON values as on etcd."""
    differences = []
    for body in (place % value for place in ODD_PLACES[path] for value in ODD_VALUES):
        ours, theirs = (client.request(path, body)[0] for client in clients)
        if ours != theirs:
            differences.append((body, ours, theirs))
    assert not differences


def test_exact_values(fresh_clients: list[GatewayClient]) -> None:
    """Large integers, wrapped base64 and nested transactions arrive unchanged."""
    for client in fresh_clients:
        for number in ("9007199254740993.0", '"9.007199254740995e15"'):
            body = f'{{"TTL": 9, "ID": {number}}}'
            granted = client.request("/v3/lease/grant", body)[2][0]["ID"]
            assert granted == str(int(Decimal(number.strip('"'))))
    wrapped = base64.encodebytes(b"v" * 99).decode()
    check_equal(fresh_clients, "/v3/kv/put", {"key": Z, "value": wrapped})
    txn: Any = {"success": [{"request_range": {"key": Z, "keys_only": False}}]}
    for _ in range(100):
        txn = {"success": [{"request_txn": txn}]}
    for client in fresh_clients:
        status, _, (response,) = client.request("/v3/kv/txn", txn)
        assert status == 200
        assert json.dumps(response).count("response_txn") == 100
        assert b64("v" * 99) in json.dumps(response)


@pytest.mark.parametrize("timeout", ["100m", "-1S", "1", "S", "1s", "1.5S"])
def test_timeout_header(clients: list[GatewayClient], timeout: str) -> None:
    """``Grpc-Timeout`` ends the wait for a lock, and an invalid one is rejected."""
    results = []
    for client in clients:
        name = {"name": b64(f"timeout {timeout}")}
        client.request("/v3/lock/lock", name)
        header = {"grpc-timeout": timeout}
        with client.open("/v3/lock/lock", json.dumps(name), **header) as response:
            results.append((response.status, json.load(response)["code"]))
    assert results[0] == results[1]


def test_watch_and_keepalive(fresh_clients: list[GatewayClient]) -> None:
    """Streams send each message or error on its own line."""
    key = b64("watched")
    lines: list[list[Any]] = []
    for client in fresh_clients:
        body = {"create_request": {"key": key, "prev_kv": True}}
        response = client.open("/v3/watch", json.dumps(body))
        messages = [response.status, json.loads(response.readline())]
        for value in ("1", "2"):
            client.request("/v3/kv/put", {"key": key, "value": b64(value)})
            event = json.loads(response.readline())["result"]["events"][0]
            messages.append(event["kv"]["value"])
        client.request("/v3/kv/deleterange", {"key": key})
        messages.append(json.loads(response.readline())["result"]["events"][0]["type"])
        response.close()
        lines.append(masked(messages))
    assert lines[0] == lines[1]
    requests = '{"ID": "77"} {"ID": "78"}'
    assert len(check_equal(fresh_clients, "/v3/lease/keepalive", requests)[2]) == 2


def test_lock(clients: list[GatewayClient]) -> None:
    """A client that disconnects while it waits for a lock leaves the queue."""
    name = {"name": b64("job")}
    keys = {"key": b64("job/"), "range_end": b64("job0"), "count_only": True}

    def wait_for_keys(client: GatewayClient, count: int) -> None:
        while int(client.request("/v3/kv/range", keys)[2][0].get("count", 0)) != count:
            pass

    for client in clients:
        status, _, (held,) = client.request("/v3/lock/lock", name)
        assert status == 200
        waiting = HTTPConnection(client.address, timeout=20)
        waiting.request("POST", "/v3/lock/lock", json.dumps(name))
        wait_for_keys(client, 2)
        waiting.close()
        wait_for_keys(client, 1)
        assert client.request("/v3/lock/unlock", {"key": held["key"]})[0] == 200
        wait_for_keys(client, 0)


def test_cors(tmp_path: Path) -> None:
    """With ``--cors '*'``, a web page gets the responses that etcd gives by default."""
    with start_servers(tmp_path, cors="*") as servers:
        clients = [GatewayClient(server.address) for server in servers]
        for method in ("OPTIONS", "POST"):
            ours, theirs = (
                client.open("/v3/kv/range", "{}", method, origin="http://x")
                for client in clients
            )
            ours.close()
            theirs.close()
            assert ours.status == theirs.status
            for name in ("origin", "methods", "headers"):
                name = f"access-control-allow-{name}"
                assert ours.getheader(name) == theirs.getheader(name)


@pytest.mark.parametrize(
    "version", ["--http1.0", "--http1.1", "--http2-prior-knowledge"]
)
def test_curl(clients: list[GatewayClient], version: str) -> None:
    """Large messages and streams work with every HTTP version."""
    url = f"http://{clients[0].address}/v3"
    value = b64("v" * 1_000_000)

    def curl(path: str, body: Any) -> Any:
        command = ["curl", "-sSN", version, "-m", "20", f"{url}/{path}", "-d@-"]
        return json.loads(run_program(*command, input=json.dumps(body)))

    curl("kv/put", {"key": b64("large"), "value": value})
    pairs = curl("kv/range", {"key": b64("large")})
    assert pairs["kvs"][0]["value"] == value
    assert curl("lease/keepalive", {"ID": "77"})["result"]["ID"] == "77"


def test_authentication(tmp_path: Path) -> None:
    """Calls need a valid token, such as one in the ``authorization`` header."""
    root = {"name": "root", "password": "r"}
    with start_servers(tmp_path) as servers:
        clients = [GatewayClient(server.address) for server in servers]
        check_equal(clients, "/v3/auth/enable", {})
        check_equal(clients, "/v3/auth/user/add", root)
        check_equal(clients, "/v3/auth/role/add", {"name": "root"})
        check_equal(clients, "/v3/auth/user/grant", {"user": "root", "role": "root"})
        check_equal(clients, "/v3/auth/enable", {})
        check_equal(clients, "/v3/kv/put", PUT_A)
        check_equal(clients, "/v3/auth/authenticate", {**root, "password": "x"})
        for header in ("authorization", "grpc-metadata-token"):
            for client in clients:
                client.headers = {header: "wrong"}
            check_equal(clients, "/v3/kv/put", PUT_A)
            for client in clients:
                client.headers = {}
                token = client.request("/v3/auth/authenticate", root)[2][0]["token"]
                client.headers = {header: token}
            check_equal(clients, "/v3/kv/put", PUT_A)
