"""gRPC server reflection."""

from __future__ import annotations

from typing import Any

import pytest

from revstore_member.api.inprocess import open_stream
from revstore_member.api.reflection import PATHS
from revstore_member.api.service import build_table
from tests.support.members.fake import FakeMember


@pytest.mark.parametrize("path", PATHS)
def test_services_and_files(member: FakeMember, path: str) -> None:
    """All services are listed, and each resolves to the file that defines it."""
    name = "grpc_reflection.v1alpha.reflection_pb2"
    messages: Any = pytest.importorskip(name, reason="no grpcio-reflection")
    stream = open_stream(build_table(member.replica, reflect=True), path, {})

    def query(**fields: str) -> Any:
        stream.push(messages.ServerReflectionRequest(**fields).SerializeToString())
        return messages.ServerReflectionResponse.FromString(stream.take() or b"")

    services = query(list_services="").list_services_response.service
    names = {service.name for service in services}
    assert {"etcdserverpb.KV", "v3lockpb.Lock", "grpc.health.v1.Health"} <= names
    for name in names:
        if not name.startswith("grpc.reflection"):
            files = query(file_containing_symbol=name).file_descriptor_response
            assert files.file_descriptor_proto, name
    assert query(file_containing_symbol="no.Such").error_response.error_code == 5
    stream.half_close()
    assert stream.closed
    assert stream.error is None
