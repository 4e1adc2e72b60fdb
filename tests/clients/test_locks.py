"""Compares the Lock and Election services with those of etcd 3.7, field by field."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import grpc
import pytest
from google.protobuf import json_format
from google.protobuf.message import Message

from revstore.proto import health_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from tests.support.etcd import NO_TOOLS, start_etcd, tool
from tests.support.server import start_server

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

TIMEOUT_S = 20
SERVER_FIELDS = {"cluster_id", "member_id", "raft_term"}


class RecordingClient:
    """A client of one server that records all responses."""

    def __init__(self, address: str) -> None:
        self.channel = grpc.insecure_channel(address)
        self.records: list[Any] = []

    def start(self, path: str, request: Message, response: type[Message]) -> Any:
        """Start a unary call."""
        call = self.channel.unary_unary(
            f"/{path}", type(request).SerializeToString, response.FromString
        )
        return call.future(request, timeout=TIMEOUT_S)

    def record(self, response: Message) -> Any:
        """Record a response without the fields that differ between servers."""
        fields = json_format.MessageToDict(response, preserving_proto_field_name=True)
        for name in SERVER_FIELDS:
            fields.get("header", {}).pop(name, None)
        self.records.append(fields)
        return response

    def call(self, path: str, request: Message, response: type[Message]) -> Any:
        """Make a unary call and record its response or error."""
        try:
            return self.record(self.start(path, request, response).result())
        except grpc.RpcError as error:
            self.records.append((error.code(), error.details()))
            return None

    def lease(self, number: int) -> int:
        """Grant a lease with the given id."""
        request = rpc_pb2.LeaseGrantRequest(ID=number, TTL=600)
        self.call("etcdserverpb.Lease/LeaseGrant", request, rpc_pb2.LeaseGrantResponse)
        return number

    def count_keys(self, name: bytes) -> int:
        """Record the keys of a lock or an election and return their number."""
        request = rpc_pb2.RangeRequest(key=name + b"/", range_end=name + b"0")
        response = self.call("etcdserverpb.KV/Range", request, rpc_pb2.RangeResponse)
        return len(response.kvs)

    def wait_for_keys(self, name: bytes, count: int) -> None:
        """Wait until there are ``count`` keys; only the last response is recorded."""
        while self.count_keys(name) != count:
            self.records.pop()


def start_lock(client: RecordingClient, lease: int, name: bytes = b"job") -> Any:
    """Start to acquire a lock."""
    request = v3lock_pb2.LockRequest(name=name, lease=lease)
    return client.start("v3lockpb.Lock/Lock", request, v3lock_pb2.LockResponse)


def unlock(client: RecordingClient, key: bytes) -> None:
    """Release a lock."""
    request = v3lock_pb2.UnlockRequest(key=key)
    client.call("v3lockpb.Lock/Unlock", request, v3lock_pb2.UnlockResponse)


def locks(client: RecordingClient) -> None:
    """Waiting clients get the lock in order; a cancelled request leaves the queue."""
    first, second, third = (client.lease(0x10 + number) for number in range(3))
    held = client.record(start_lock(client, first).result())
    client.record(start_lock(client, first).result())
    waiting = start_lock(client, second)
    client.wait_for_keys(b"job", 2)
    cancelled = start_lock(client, third)
    client.wait_for_keys(b"job", 3)
    cancelled.cancel()
    client.wait_for_keys(b"job", 2)
    unlock(client, held.key)
    held = client.record(waiting.result())
    client.count_keys(b"job")
    unlock(client, held.key)
    unlock(client, b"")
    client.call(
        "v3lockpb.Lock/Lock",
        v3lock_pb2.LockRequest(name=b"job", lease=77),
        v3lock_pb2.LockResponse,
    )
    other = start_lock(client, 0, b"other").result()
    assert other.key.startswith(b"other/")


def elections(client: RecordingClient) -> None:
    """Campaign, proclaim, observe and resign."""
    pb, path = v3election_pb2, "v3electionpb.Election/"
    one, two = client.lease(0x20), client.lease(0x21)

    def campaign(lease: int, value: bytes) -> Any:
        request = pb.CampaignRequest(name=b"boss", lease=lease, value=value)
        return client.start(path + "Campaign", request, pb.CampaignResponse)

    leader_request = pb.LeaderRequest(name=b"boss")
    client.call(path + "Leader", leader_request, pb.LeaderResponse)
    leader_key = client.record(campaign(one, b"a").result()).leader
    observe = client.channel.unary_stream(
        f"/{path}Observe",
        pb.LeaderRequest.SerializeToString,
        pb.LeaderResponse.FromString,
    )
    observed = observe(leader_request, timeout=TIMEOUT_S)
    client.record(next(observed))
    client.record(campaign(one, b"b").result())
    client.record(next(observed))
    proclaim_request = pb.ProclaimRequest(leader=leader_key, value=b"c")
    client.call(path + "Proclaim", proclaim_request, pb.ProclaimResponse)
    client.record(next(observed))
    waiting = campaign(two, b"d")
    client.wait_for_keys(b"boss", 2)
    client.call(path + "Leader", leader_request, pb.LeaderResponse)
    client.call(path + "Resign", pb.ResignRequest(leader=leader_key), pb.ResignResponse)
    client.record(waiting.result())
    client.record(next(observed))
    client.call(path + "Proclaim", proclaim_request, pb.ProclaimResponse)
    client.call(path + "Resign", pb.ResignRequest(leader=leader_key), pb.ResignResponse)
    client.call(path + "Resign", pb.ResignRequest(), pb.ResignResponse)
    client.call(path + "Proclaim", pb.ProclaimRequest(), pb.ProclaimResponse)
    client.call(path + "Leader", leader_request, pb.LeaderResponse)
    observed.cancel()


def health(client: RecordingClient) -> None:
    """List the health services."""
    path, pb = "grpc.health.v1.Health/List", health_pb2
    client.call(path, pb.HealthListRequest(), pb.HealthListResponse)


@pytest.fixture(scope="module", params=["grpc", "grpcio"])
def clients(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[RecordingClient]]:
    """Start revstore and etcd, and return a client for each."""
    binary = tool("etcd")
    if binary is None:
        pytest.skip(NO_TOOLS)
    folder = tmp_path_factory.mktemp("locks")
    with ExitStack() as stack:
        ours = stack.enter_context(
            start_server("memory", folder / "revstore", transport=request.param)
        )
        etcd = stack.enter_context(start_etcd(folder / "etcd", binary=binary))
        started = [RecordingClient(ours.address), RecordingClient(etcd.address)]
        for client in started:
            stack.callback(client.channel.close)
        yield started


@pytest.mark.parametrize("session", [locks, elections, health])
def test_responses_equal_etcd(
    clients: list[RecordingClient], session: Callable[[RecordingClient], None]
) -> None:
    """The same session gets the same responses from both servers."""
    for client in clients:
        client.records.clear()
        session(client)
    ours, theirs = (client.records for client in clients)
    for number, (our_record, their_record) in enumerate(zip(ours, theirs, strict=True)):
        assert our_record == their_record, number
