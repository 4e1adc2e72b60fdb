"""The standard health service."""

from __future__ import annotations

import pytest

from revstore.errors import ApiError, Code
from revstore.proto import health_pb2
from revstore_member.api.inprocess import invoke
from tests.support.members.fake import FakeMember

CHECK = "/grpc.health.v1.Health/Check"
WATCH = "/grpc.health.v1.Health/Watch"
Response = health_pb2.HealthCheckResponse


def test_check(member: FakeMember) -> None:
    """The empty service name reports SERVING, and other names return NOT_FOUND."""
    call = invoke(member.services, CHECK, b"")
    assert Response.FromString(call.result()).status == Response.SERVING
    request = health_pb2.HealthCheckRequest(service="other").SerializeToString()
    error = invoke(member.services, CHECK, request).outcome
    assert isinstance(error, ApiError)
    assert error.code == Code.NOT_FOUND


@pytest.mark.parametrize(
    ("service", "status"), [("", "SERVING"), ("other", "SERVICE_UNKNOWN")]
)
def test_watch(member: FakeMember, service: str, status: str) -> None:
    """A watch sends the status and stays open, even for an unknown service."""
    stream = member.stream(WATCH, health_pb2.HealthCheckRequest(service=service))
    assert stream.take_all() == [Response(status=status).SerializeToString()]
    assert not stream.closed
