"""The JSON gateway, tested without a network."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore import errors
from revstore.api.gateway import INLINE_BYTES_MAX, add_gateway, extract_metadata
from revstore.api.gateway_rules import RULES
from revstore.api.http import HttpRoutes
from revstore.api.json_messages import (
    ROWS_PER_STEP,
    from_json,
    read_values,
    to_json,
    write_value,
)
from revstore.interfaces.transport import HttpBody
from revstore.proto import rpc_pb2
from tests.api.member import FakeMember

REQUEST_BYTES_MAX = 100_000

SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text()
NAMES = st.sampled_from(
    ["key", "value", "lease", "create_request", "filters", "compare", "success", "x"]
)
VALUES = st.recursive(
    SCALARS, lambda inner: st.lists(inner) | st.dictionaries(NAMES, inner)
)


class Client:
    """Sends requests to a member's gateway."""

    def __init__(self, member: FakeMember) -> None:
        self.member = member
        self.responses: list[tuple[int, Any]] = []
        self.routes = HttpRoutes()
        add_gateway(self.routes, member.replica, member.services, REQUEST_BYTES_MAX)

    def begin(self, path: str, body: str) -> None:

        def respond(
            status: int, headers: Mapping[str, str], body: bytes | HttpBody
        ) -> None:
            parsed = json.loads(body) if isinstance(body, bytes) else body
            self.responses.append((status, parsed))

        self.routes.serve("POST", path, {}, body.encode(), respond)

    def post(self, path: str, body: str) -> tuple[int, Any]:
        """Send a request and return the response."""
        self.begin(path, body)
        self.member.run()
        return self.responses.pop()


def test_large_messages(member: FakeMember) -> None:
    """Large messages are converted in the background; the size limit still applies."""
    client = Client(member)
    value = "QUFB" * (INLINE_BYTES_MAX // 4 + 1)
    client.begin("/v3/kv/put", json.dumps({"key": "YQ==", "value": value}))
    assert not client.responses
    member.run()
    assert client.responses.pop()[0] == 200
    assert client.post("/v3/kv/range", '{"key": "YQ=="}')[1]["kvs"][0]["value"] == value
    value = "QUFB" * (REQUEST_BYTES_MAX // 3 + 1)
    status, result = client.post("/v3/kv/put", json.dumps({"value": value}))
    assert (status, result["code"]) == (429, errors.Code.RESOURCE_EXHAUSTED)


def test_disconnect_cancels_watch(member: FakeMember) -> None:
    """A watcher is removed when its client disconnects."""
    client = Client(member)
    status, body = client.post("/v3/watch", '{"create_request": {"key": "YQ=="}}')
    assert status == 200
    woken: list[bool] = []
    body.start(lambda: woken.append(True))
    assert json.loads(body.take())["result"]["created"]
    assert body.take() == b""
    member.put(b"a")
    member.run()
    assert woken
    assert json.loads(body.take())["result"]["events"][0]["kv"]["key"] == "YQ=="
    woken.clear()
    body.close()
    member.put(b"a")
    member.run()
    assert not woken
    assert body.take() is None


def test_long_history(member: FakeMember) -> None:
    """A long event history is converted in many short steps."""
    for number in range(20 * ROWS_PER_STEP):
        member.put(b"%d" % number)
    member.run()
    request = {"key": "AA==", "range_end": "AA==", "start_revision": 2}
    _, body = Client(member).post("/v3/watch", json.dumps({"create_request": request}))
    body.start(lambda: None)
    events: list[Any] = []
    steps = 0
    while len(events) < 20 * ROWS_PER_STEP:
        chunk = body.take()
        if chunk:
            events += json.loads(chunk)["result"].get("events", ())
        else:
            steps += 1
            if not member.turn():
                member.hub.step()
    assert steps >= 20
    assert [int(event["kv"]["mod_revision"]) for event in events] == list(
        range(2, 2 + len(events))
    )


def test_shutdown(member: FakeMember) -> None:
    """Streams and pending calls end with the shutdown error."""
    client = Client(member)
    _, body = client.post("/v3/watch", '{"create_request": {"key": "YQ=="}}')
    body.start(lambda: None)
    assert json.loads(body.take())["result"]["created"]
    assert client.post("/v3/lock/lock", '{"name": "YQ=="}')[0] == 200
    client.begin("/v3/lock/lock", '{"name": "YQ=="}')
    member.run()
    assert not client.responses
    client.routes.drain()
    assert client.responses.pop()[0] == 503
    assert json.loads(body.take())["error"]["message"] == errors.STOPPED.message
    assert body.take() is None


def test_client_cannot_spoof_certificate_identity() -> None:
    """Headers become metadata, except for names reserved by the transports."""
    headers = {
        "authorization": "a",
        "grpc-metadata-token": "t",
        "grpc-metadata-:client-common-name": "root",
        "grpc-metadata-": "x",
        ":client-common-name": "root",
        "cookie": "c",
    }
    assert extract_metadata(headers) == {"authorization": "a", "token": "t"}


@given(VALUES)
def test_arbitrary_json_parses_or_is_rejected(value: Any) -> None:
    """Invalid input raises only ValueError; valid requests round-trip."""
    for rule in RULES.values():
        try:
            message = from_json(rule.request, value)
        except ValueError:
            continue
        (encoded,) = read_values(write_value(to_json(message)))
        assert from_json(rule.request, encoded) == message


@pytest.mark.parametrize("body", ["{", "[" * 100_000, "NaN", "{} x", '{"a": Infinity}'])
def test_malformed_json(body: str) -> None:
    """Malformed JSON is an error at any nesting depth."""
    with pytest.raises(ValueError, match=r"."):
        list(read_values(body.encode()))


def test_duplicate_names() -> None:
    """Duplicate fields are rejected; unknown names are ignored."""
    (duplicate, unknown) = read_values(b'{"key": "", "key": ""} {"x": 1, "x": 2}')
    with pytest.raises(ValueError, match="duplicate field key"):
        from_json(rpc_pb2.PutRequest, duplicate)
    assert from_json(rpc_pb2.PutRequest, unknown) == rpc_pb2.PutRequest()
