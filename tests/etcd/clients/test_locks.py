"""Compares the Lock and Election services with etcd 3.7's, field by field."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf import json_format, message_factory
from google.protobuf.message import Message

from revstore.proto import health_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from tests.etcd.clients.server_pair import rpc, start_servers, strip_ids

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

TIMEOUT_S = 20
METHODS = {
    method.name: method
    for module in (rpc_pb2, health_pb2, v3lock_pb2, v3election_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


class RecordingClient:
    def __init__(self, channel: grpc.Channel) -> None:
        self.channel = channel
        self.records: list[Any] = []

    def start(self, name: str, /, **fields: Any) -> Any:
        """Start a call; return a future, or an iterator for a server stream."""
        method = METHODS[name]
        path = f"/{method.containing_service.full_name}/{name}"
        request = message_factory.GetMessageClass(method.input_type)(**fields)
        response = message_factory.GetMessageClass(method.output_type)
        if name == "Observe":
            return rpc(self.channel, path, response, "unary_stream")(request, TIMEOUT_S)
        return rpc(self.channel, path, response).future(request, TIMEOUT_S)

    def record(self, response: Message) -> Any:
        self.records.append(json_format.MessageToDict(strip_ids(response)))
        return response

    def call(self, name: str, /, **fields: Any) -> Any:
        """Make a unary call and record its response or error."""
        try:
            return self.record(self.start(name, **fields).result())
        except grpc.RpcError as error:
            self.records.append((error.code(), error.details()))
            return None

    def grant(self, *lease_ids: int) -> list[int]:
        return [self.call("LeaseGrant", ID=number, TTL=600).ID for number in lease_ids]

    def wait_for_keys(self, name: bytes, count: int) -> None:
        """Wait until there are ``count`` keys; only the last response is recorded."""
        while self.call("Range", key=name + b"/", range_end=name + b"0").count != count:
            self.records.pop()


def locks(client: RecordingClient) -> None:
    """Waiting clients get the lock in order; a canceled request leaves the queue."""
    first, second, third = client.grant(0x10, 0x11, 0x12)
    held = client.call("Lock", name=b"job", lease=first)
    assert client.call("Lock", name=b"job", lease=first)
    waiting = client.start("Lock", name=b"job", lease=second)
    client.wait_for_keys(b"job", 2)
    canceled = client.start("Lock", name=b"job", lease=third)
    client.wait_for_keys(b"job", 3)
    canceled.cancel()
    client.wait_for_keys(b"job", 2)
    client.call("Unlock", key=held.key)
    held = client.record(waiting.result())
    client.wait_for_keys(b"job", 1)
    client.call("Unlock", key=held.key)
    client.call("Unlock")
    client.call("Lock", name=b"job", lease=77)
    assert client.start("Lock", name=b"other").result().key.startswith(b"other/")


def elections(client: RecordingClient) -> None:
    first, second = client.grant(0x20, 0x21)
    client.call("Leader", name=b"boss")
    leader = client.call("Campaign", name=b"boss", lease=first, value=b"a").leader
    observed = client.start("Observe", name=b"boss")
    client.record(next(observed))
    client.call("Campaign", name=b"boss", lease=first, value=b"b")
    client.record(next(observed))
    client.call("Proclaim", leader=leader, value=b"c")
    client.record(next(observed))
    waiting = client.start("Campaign", name=b"boss", lease=second, value=b"d")
    client.wait_for_keys(b"boss", 2)
    client.call("Leader", name=b"boss")
    client.call("Resign", leader=leader)
    client.record(waiting.result())
    client.record(next(observed))
    client.call("Proclaim", leader=leader, value=b"c")
    client.call("Resign", leader=leader)
    client.call("Resign")
    client.call("Proclaim")
    client.call("Leader", name=b"boss")
    observed.cancel()


def record_session(address: str) -> list[Any]:
    with grpc.insecure_channel(address) as channel:
        client = RecordingClient(channel)
        locks(client)
        elections(client)
        client.call("List")  # The health service.
    return client.records


def test_responses_match_etcd(tmp_path: Path, transport: str) -> None:
    """The same session gets the same responses from both servers."""
    with start_servers(tmp_path, transport=transport) as (ours, etcd):
        assert record_session(ours.address) == record_session(etcd.address)
