"""The JSON gateway, tested without a network."""

from __future__ import annotations

import json
from collections.abc import Mapping
from random import Random
from typing import Any

import pytest
from google.protobuf import json_format
from hypothesis import given
from hypothesis import strategies as st

from revstore import errors
from revstore.common.steps import finish
from revstore.interfaces.transport import HttpBody
from revstore.proto import rpc_pb2
from revstore_features.gateway import requests as gateway_requests
from revstore_features.gateway.conversions import Conversions
from revstore_features.gateway.gateway import extract_metadata
from revstore_features.gateway.json_messages import (
    ROWS_PER_STEP,
    VALUES_PER_STEP,
    from_json,
    read_values,
    to_json,
    to_json_at_once,
    write_value,
)
from revstore_features.gateway.plugin import add_gateway
from revstore_features.gateway.requests import (
    CHEAP_VALUES_MAX,
    INLINE_BYTES_MAX,
    VALUES_MAX,
)
from revstore_features.gateway.rules import RULES
from revstore_features.gateway.streams import STREAM_MESSAGES_MAX, StreamBody
from revstore_member.api.http import HttpRoutes
from revstore_member.api.inprocess import QUEUE_BYTES_MAX, DirectStream
from tests.support.members.fake import FakeMember

REQUEST_BYTES_MAX = 100_000
CROWD = 64

SCALARS = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text()
)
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
        add_gateway(
            self.routes, member.replica, member.services, REQUEST_BYTES_MAX, 128
        )

    def begin(self, path: str, body: str, timeout: str = "") -> Any:

        def respond(
            status: int, headers: Mapping[str, str], body: bytes | HttpBody
        ) -> None:
            parsed = json.loads(body) if isinstance(body, bytes) else body
            self.responses.append((status, parsed))

        headers = {"grpc-timeout": timeout}
        return self.routes.serve("POST", path, headers, body.encode(), respond)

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


def parse(message_type: Any, text: str) -> Any:
    (value,) = read_values(text.encode())
    return message_type.FromString(finish(from_json(message_type.DESCRIPTOR, value)))


@pytest.mark.slow
@given(VALUES)
def test_arbitrary_json_parses_or_is_rejected(value: Any) -> None:
    """Invalid input raises only ValueError; valid requests round-trip."""
    for rule in RULES.values():
        try:
            message = parse(rule.request, json.dumps(value))
        except ValueError:
            continue
        converted = finish(to_json(message.DESCRIPTOR, message.SerializeToString()))
        assert parse(rule.request, write_value(converted).decode()) == message


def fill(message: Any, random: Random, depth: int = 4) -> Any:
    """Set random fields of a message to random values."""
    for field in message.DESCRIPTOR.fields:
        target = getattr(message, field.name)
        for _ in range(random.randrange(3 if depth else 1)):
            if field.message_type is not None:
                fill(target.add() if field.is_repeated else target, random, depth - 1)
                continue
            value = {
                field.TYPE_BYTES: random.randbytes(random.randrange(200)),
                field.TYPE_STRING: random.choice(["", "\U0001f600\\ud800", '"\n']),
                field.TYPE_BOOL: random.random() < 0.5,
                field.TYPE_INT64: random.choice([0, -(2**63), 2**53 + 1]),
                field.TYPE_UINT64: random.choice([0, 2**64 - 1]),
            }.get(field.type, random.randrange(9))
            if field.is_repeated:
                target.append(value)
            else:
                setattr(message, field.name, value)
    return message


@pytest.mark.parametrize("seed", range(5))
def test_conversion_agrees_with_protobuf(seed: int) -> None:
    """Every request and response converts as it does with protobuf's own JSON code."""
    random = Random(seed)
    for rule in RULES.values():
        for message_type in (rule.request, rule.response):
            message = fill(message_type(), random)
            expected = json_format.MessageToDict(
                message, preserving_proto_field_name=True
            )
            converted = finish(to_json(message.DESCRIPTOR, message.SerializeToString()))
            assert json.loads(write_value(converted)) == expected
            converted = to_json_at_once(message_type, message.SerializeToString())
            assert json.loads(write_value(converted)) == expected
            assert parse(message_type, json_format.MessageToJson(message)) == message


def costly_txn(values: int) -> str:
    return json.dumps({"success": [{}] * (values // 2)})


def test_costly_requests_wait_only_for_each_other(
    member: FakeMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Costly bodies run in steps from a bounded queue, and a large put passes them."""
    body = costly_txn(2 * CHEAP_VALUES_MAX)
    monkeypatch.setattr(gateway_requests, "QUEUE_BYTES_MAX", 4 * len(body))
    client = Client(member)
    cancel, *_ = [client.begin("/v3/kv/txn", body) for _ in range(5)]
    assert client.responses.pop()[1]["message"] == errors.TOO_MANY_REQUESTS.message
    cancel()
    client.begin("/v3/kv/put", json.dumps({"key": "QUFB" * INLINE_BYTES_MAX}))
    assert member.run() > 3 * CHEAP_VALUES_MAX // VALUES_PER_STEP
    assert [status for status, _ in client.responses] == [200, 400, 400, 400]


@pytest.mark.slow
@pytest.mark.parametrize("crowd", ["lists", "large bodies", "watch backlogs"])
def test_small_calls_pass_large_ones(member: FakeMember, crowd: str) -> None:
    """Renewals, locks, small ranges and watch events need few turns beside large work."""
    for number in range(10 * ROWS_PER_STEP * 4):
        member.put(b"a%04d" % number, bytes(100))
    member.run()
    client, others = Client(member), Client(member)
    others.routes = client.routes  # They share one listener.
    lease = client.post("/v3/lease/grant", '{"TTL": 60}')[1]["ID"]
    _, watch = client.post("/v3/watch", '{"create_request": {"key": "eg=="}}')
    watch.start(lambda: None)
    assert json.loads(watch.take())["result"]["created"]
    span = {"key": "YQ==", "range_end": "Yg=="}
    path, body = {
        "lists": ("/v3/kv/range", json.dumps(span)),
        "large bodies": ("/v3/kv/range", '{"key": "eA=="}' + " " * 500_000),
        "watch backlogs": (
            "/v3/watch",
            json.dumps({"create_request": {**span, "start_revision": 1}}),
        ),
    }[crowd]
    for _ in range(CROWD):
        others.begin(path, body)
    if crowd == "watch backlogs":
        while member.hub.slow_watcher_count:
            member.hub.step()
        for _, backlog in others.responses:
            backlog.start(lambda: None)
            backlog.take()
    if crowd != "large bodies":
        for _ in range(CROWD * 20):  # Let the reads reach their conversion.
            member.turn()

    def wait_for(get_result: Any) -> Any:
        for _ in range(CROWD):
            if result := get_result():
                return result
            member.turn()
        raise AssertionError("it waits for the large work")

    def call(path: str, **request: Any) -> Any:
        client.begin(path, json.dumps(request))
        wait_for(lambda: client.responses)
        status, response = client.responses.pop()
        assert status == 200
        return response

    renewal = call("/v3/lease/keepalive", ID=lease)
    renewal.start(lambda: None)
    assert json.loads(renewal.take())["result"]["TTL"] == "60"
    call("/v3/kv/put", key="eg==", value="QUFB" * INLINE_BYTES_MAX, lease=lease)
    assert len(wait_for(watch.take)) > 4 * INLINE_BYTES_MAX
    assert call("/v3/lease/timetolive", ID=lease, keys=True)["keys"] == ["eg=="]
    assert call("/v3/lock/lock", name="bA==", lease=lease)["key"]
    small_range = {"request_range": {"key": "bA==", "range_end": "bQ=="}}
    assert call("/v3/kv/txn", success=[small_range])["succeeded"]
    page = call("/v3/kv/range", **span, limit=4 * ROWS_PER_STEP)
    assert len(page["kvs"]) == 4 * ROWS_PER_STEP
    assert member.waiting, "the large work must still be running"


def open_body(member: FakeMember) -> tuple[DirectStream, StreamBody]:
    stream = DirectStream({}, STREAM_MESSAGES_MAX)
    conversions = Conversions(member.scheduler)
    body = StreamBody(conversions, stream, rpc_pb2.WatchResponse, lambda: None)
    body.start(lambda: None)
    return stream, body


@pytest.mark.parametrize("seed", range(3))
def test_stream_keeps_messages_apart_and_in_order(
    member: FakeMember, seed: int
) -> None:
    """Each message becomes one chunk with its own header, whatever its neighbors' sizes."""
    random = Random(seed)
    stream, body = open_body(member)
    expected, chunks = [], []
    for revision in range(1, 200):
        message = rpc_pb2.WatchResponse(header={"revision": revision})
        for _ in range(random.choice([1] * 30 + [3 * ROWS_PER_STEP])):
            size = random.choice([1] * 50 + [1000] * 9 + [INLINE_BYTES_MAX])
            message.events.add(kv={"key": b"k", "value": random.randbytes(size)})
        stream.send(message.SerializeToString())
        result = json_format.MessageToDict(message, preserving_proto_field_name=True)
        expected.append({"result": result})
        if random.random() < 0.3:
            member.turn()
            chunks.append(body.take())
    stream.finish()
    while (chunk := body.take()) is not None:
        chunks.append(chunk)
        member.turn()
    assert [json.loads(chunk) for chunk in chunks if chunk] == expected


def test_burst_of_small_events_leaves_a_watch_writable(member: FakeMember) -> None:
    """Only unread bytes make a watcher lag, not the revisions of one iteration."""
    _, body = Client(member).post("/v3/watch", '{"create_request": {"key": "YQ=="}}')
    body.start(lambda: None)
    assert json.loads(body.take())["result"]["created"]
    for _ in range(500):
        member.put(b"a")
    member.run()
    lines = []
    while (line := body.take()) or member.run():
        lines += [json.loads(line)["result"]] if line else []
    assert [len(line["events"]) for line in lines] == [1] * 500
    stream, _ = open_body(member)
    stream.send(bytes(QUEUE_BYTES_MAX))
    assert not stream.writable()


def test_too_many_values(member: FakeMember) -> None:
    """A body that would take too long to parse is rejected without any work."""
    client = Client(member)
    client.begin("/v3/kv/txn", costly_txn(2 * VALUES_MAX))
    status, error = client.responses.pop()
    assert (status, member.run()) == (429, 0)
    assert "JSON values; split it up" in error["message"]


def test_large_messages_need_no_worker_thread(
    member: FakeMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rows inside a transaction are converted in steps while the worker is stuck."""
    for number in range(10 * ROWS_PER_STEP):
        member.put(b"%d" % number, bytes(50))
    monkeypatch.setattr(member.replica, "run_in_thread", lambda work, done: None)
    everything = {"request_range": {"key": "AA==", "range_end": "AA=="}}
    client = Client(member)
    body = json.dumps({"success": [everything]}) + " " * INLINE_BYTES_MAX
    client.begin("/v3/kv/txn", body)
    assert member.run() >= 10
    (response,) = client.responses.pop()[1]["responses"]
    assert len(response["response_range"]["kvs"]) == 10 * ROWS_PER_STEP


def test_many_messages_in_one_body(member: FakeMember) -> None:
    """A stream's requests reach the service in steps, and all get a response."""
    client = Client(member)
    client.begin("/v3/watch", '{"create_request": {"key": "YQ=="}}' * 80)
    assert not client.responses
    member.run()
    _, body = client.responses.pop()
    body.start(lambda: None)
    lines = []
    while (line := body.take()) or member.run():
        lines += [json.loads(line)] if line else []
    assert [int(line["result"].get("watch_id", 0)) for line in lines] == [*range(80)]


def test_timeout_header(member: FakeMember, monkeypatch: pytest.MonkeyPatch) -> None:
    """A waiting call and a stream end at their deadline, and release what they hold."""
    monkeypatch.setattr(member, "shell", member, raising=False)
    client = Client(member)
    assert client.post("/v3/lock/lock", '{"name": "YQ=="}')[0] == 200
    client.begin("/v3/watch", '{"create_request": {"key": "YQ=="}}', "3000m")
    _, watch = client.responses.pop()
    watch.start(lambda: None)
    client.begin("/v3/lock/lock", '{"name": "YQ=="}', "2S")
    assert member.hub.watcher_count > 0
    for expected in ([], [504], [504]):
        member.clock.time += 1
        for _ in range(100):
            member.turn()
        assert [status for status, _ in client.responses] == expected
    member.run()  # The timer has stopped.
    assert member.hub.watcher_count == 0
    assert json.loads(watch.take())["result"]["created"]
    assert json.loads(watch.take())["error"]["code"] == errors.Code.DEADLINE_EXCEEDED
    everything = '{"key": "AA==", "range_end": "AA=="}'
    assert client.post("/v3/kv/range", everything)[1]["count"] == "1"


@pytest.mark.parametrize("body", ["{", "[" * 100_000, "NaN", "{} x", '{"a": Infinity}'])
def test_malformed_json(body: str) -> None:
    """Malformed JSON is an error at any nesting depth."""
    with pytest.raises(ValueError, match=r"."):
        list(read_values(body.encode()))


def test_duplicate_names() -> None:
    """Duplicate fields are rejected; unknown names are ignored."""
    with pytest.raises(ValueError, match="duplicate field key"):
        parse(rpc_pb2.PutRequest, '{"key": "", "key": ""}')
    assert parse(rpc_pb2.PutRequest, '{"x": 1, "x": 2}') == rpc_pb2.PutRequest()
