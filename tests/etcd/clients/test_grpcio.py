"""Tests with a synchronous grpcio client."""

from __future__ import annotations

from collections.abc import Iterator
from queue import SimpleQueue
from typing import Any

import grpc
import pytest
from google.protobuf.message import Message

from revstore.proto import health_pb2, rpc_pb2
from revstore_library.store import methods
from revstore_library.store.methods import Method
from tests.etcd.clients.server_pair import rpc
from tests.support.server import ServerProcess, start_server

pytestmark = pytest.mark.slow
CALL_TIMEOUT_S = 30.0


@pytest.fixture(scope="module")
def server(
    tmp_path_factory: pytest.TempPathFactory, transport: str
) -> Iterator[ServerProcess]:
    directory = tmp_path_factory.mktemp("grpcio")
    with start_server("lmdb", directory / "data", transport=transport) as running:
        yield running


def unary(
    channel: grpc.Channel, method: Method[Any], request: Message, **options: Any
) -> Any:
    call = rpc(channel, method.path, method.response)
    return call(request, timeout=CALL_TIMEOUT_S, wait_for_ready=True, **options)


@pytest.mark.parametrize("compression", list(grpc.Compression))
def test_compression(
    server: ServerProcess, transport: str, compression: grpc.Compression
) -> None:
    """Compressed requests work, except deflate with revstore's own gRPC transport."""
    put = rpc_pb2.PutRequest(key=b"k", value=compression.name.encode() * 1000)
    with grpc.insecure_channel(server.address, compression=compression) as channel:
        if transport == "grpc" and compression is grpc.Compression.Deflate:
            with pytest.raises(grpc.RpcError, match="grpc-encoding"):
                unary(channel, methods.PUT, put)
        else:
            unary(channel, methods.PUT, put)
            response = unary(channel, methods.RANGE, rpc_pb2.RangeRequest(key=b"k"))
            assert response.kvs[0].value == put.value


def test_metadata_and_health(server: ServerProcess) -> None:
    """The server accepts the Go client's metadata, and serves health checks."""
    metadata = (("hasleader", "true"), ("client-api-version", "3.6.0"))
    with grpc.insecure_channel(server.address) as channel:
        request = rpc_pb2.StatusRequest()
        status = unary(channel, methods.STATUS, request, metadata=metadata)
        assert status.leader == status.header.member_id
        health = unary(channel, methods.HEALTH, health_pb2.HealthCheckRequest())
        assert health.status == health_pb2.HealthCheckResponse.SERVING


def test_bidirectional_streams(server: ServerProcess) -> None:
    """A synchronous client can watch, renew a lease and close both streams."""
    requests: SimpleQueue[Message | None] = SimpleQueue()
    with grpc.insecure_channel(server.address) as channel:
        watch = rpc(channel, methods.WATCH, rpc_pb2.WatchResponse, "stream_stream")
        create = rpc_pb2.WatchCreateRequest(key=b"s", prev_kv=True)
        requests.put(rpc_pb2.WatchRequest(create_request=create))
        responses = watch(iter(requests.get, None), timeout=CALL_TIMEOUT_S)
        assert next(responses).created
        for value in (b"1", b"2"):
            unary(channel, methods.PUT, rpc_pb2.PutRequest(key=b"s", value=value))
        events = [next(responses).events[0] for _ in range(2)]
        assert [event.prev_kv.value for event in events] == [b"", b"1"]
        # As with etcd, a watch continues after the client has closed its side.
        requests.put(None)
        unary(channel, methods.PUT, rpc_pb2.PutRequest(key=b"s", value=b"3"))
        assert next(responses).events[0].kv.value == b"3"
        responses.cancel()
        unary(channel, methods.GRANT, rpc_pb2.LeaseGrantRequest(TTL=600, ID=9))
        renew = rpc(
            channel, methods.KEEP_ALIVE, rpc_pb2.LeaseKeepAliveResponse, "stream_stream"
        )
        renewals = [rpc_pb2.LeaseKeepAliveRequest(ID=number) for number in (9, 10, 9)]
        responses = renew(iter(renewals), timeout=CALL_TIMEOUT_S)
        assert [response.TTL for response in responses] == [600, 0, 600]
