"""The transports that the tests run on."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from revstore_etcd.transport import EtcdTransport
from revstore_grpc.transport import GrpcTransport
from revstore_grpcio.transport import GrpcioTransport
from revstore_tcp.transport import TcpTransport

TRANSPORTS: dict[str, Callable[[], Any]] = {
    "etcd": EtcdTransport,
    "grpc": GrpcTransport,
    "grpcio": GrpcioTransport,
    "tcp": TcpTransport,
}
