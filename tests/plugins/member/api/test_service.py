"""The service table."""

from __future__ import annotations

import pytest

from revstore.errors import ApiError, Code, PluginError
from revstore.interfaces.transport import Method, MethodKind
from revstore.proto import rpc_pb2
from revstore_member.api.inprocess import invoke, open_stream
from revstore_member.api.service import Services, build_table
from tests.support.members.fake import FakeMember


def test_every_method_is_registered(member: FakeMember) -> None:
    """Every method in etcd's rpc.proto is registered with the right kind."""
    services = rpc_pb2.DESCRIPTOR.services_by_name
    assert {"KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth"} <= set(services)
    for service in services.values():
        for method in service.methods:
            kind = member.services[f"/{service.full_name}/{method.name}"].kind
            assert (kind is not MethodKind.UNARY) == method.server_streaming
            assert (kind is MethodKind.BIDI_STREAM) == method.client_streaming


def test_extra_methods(member: FakeMember) -> None:
    """Extra methods go through the same checks; a duplicate path is an error."""

    extra = Method("/x.Y/Echo", MethodKind.UNARY, lambda call, raw: call.reply(raw))
    table = build_table(member.replica, [extra])
    assert invoke(table, "/x.Y/Echo", b"hi").result() == b"hi"
    member.stopped = True
    with pytest.raises(ApiError, match="server stopped"):
        invoke(table, "/x.Y/Echo", b"hi").result()
    with pytest.raises(PluginError, match=r"x\.Y/Echo"):
        Services(member.replica).add([extra, extra])


@pytest.mark.parametrize("message", [b"\xff", b"\x0a\xff", b"\x0a\x01"])
def test_malformed_bytes(member: FakeMember, message: bytes) -> None:
    """Every method rejects malformed bytes, even if its request has no fields."""
    table = build_table(member.replica, reflect=True)
    for path, method in table.items():
        if method.kind is MethodKind.UNARY:
            error = invoke(table, path, message).outcome
        else:
            stream = open_stream(table, path)
            stream.push(message)
            error = stream.error
        assert isinstance(error, ApiError), path
        assert error.code == Code.INVALID_ARGUMENT, path
        assert "malformed" in error.message, path
    assert member.proposals == []


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("/etcdserverpb.KV/Get", "unknown method Get for service etcdserverpb.KV"),
        ("/etcd.KV/Range", "unknown service etcd.KV"),
        ("nonsense", "malformed method name: 'nonsense'"),
    ],
)
def test_unknown_paths(member: FakeMember, path: str, text: str) -> None:
    """Unknown paths return UNIMPLEMENTED with grpc-go's message."""
    expected = ApiError(Code.UNIMPLEMENTED, text)
    assert invoke(member.services, path, b"").outcome == expected
    assert open_stream(member.services, path).error == expected
