"""The grpc.health.v1.Health service.

Only the empty service name, meaning the whole member, is recognized. As in etcd, a
member reports SERVING even if there is no leader, until it stops or its data differs
from the majority's.
"""

from __future__ import annotations

from dataclasses import dataclass

from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Method, Stream, StreamHandler
from revstore.proto import health_pb2
from revstore_member.api.messages import RequestContext, stream_method, unary_methods
from revstore_member.replica.replica import Replica
from revstore_member.state.requests import parse

SERVICE = "grpc.health.v1.Health"

_Response = health_pb2.HealthCheckResponse


def methods(replica: Replica) -> list[Method]:
    watch = stream_method(f"/{SERVICE}/Watch", HealthWatch, replica)
    return [*unary_methods(replica, SERVICE, Check=_check, List=_list), watch]


def _check(context: RequestContext, request: health_pb2.HealthCheckRequest) -> None:
    if request.service:
        raise ApiError(Code.NOT_FOUND, "unknown service")
    context.call.reply(_status(context.replica).SerializeToString())


def _list(context: RequestContext, request: health_pb2.HealthListRequest) -> None:
    response = health_pb2.HealthListResponse(statuses={"": _status(context.replica)})
    context.call.reply(response.SerializeToString())


@dataclass(eq=False)
class HealthWatch(StreamHandler):
    """Sends the status, and again whenever it changes."""

    replica: Replica
    stream: Stream

    def on_message(self, message: bytes) -> None:
        try:
            request = parse(health_pb2.HealthCheckRequest.FromString, message)
        except ApiError as error:
            self.on_cancel()
            self.stream.fail(error)
            return
        if not request.service:
            self.replica.events.data_mismatch_changed.add(self._send)
        self._send(request.service)

    def on_cancel(self) -> None:
        self.replica.events.data_mismatch_changed.discard(self._send)

    def _send(self, service: str = "") -> None:
        self.stream.send(_status(self.replica, service).SerializeToString())


def _status(replica: Replica, service: str = "") -> _Response:
    if service:
        return _Response(status="SERVICE_UNKNOWN")
    is_serving = not (replica.stopped or replica.data_mismatch)
    return _Response(status="SERVING" if is_serving else "NOT_SERVING")
