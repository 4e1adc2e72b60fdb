"""Logs slow calls with etcd's messages and field names, at a bounded rate.

One expensive call delays many cheap ones, which could use up the budget. So among the
calls over the budget, the slowest and the largest of each second are logged anyway.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from google.protobuf.message import Message

from revstore.common import logs
from revstore.common.durations import format_seconds
from revstore.proto import rpc_pb2
from revstore.proto.varint import read_varint
from revstore_features.activity.finished import Finished, key_ranges
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.request_text import request_text
from revstore_member.replica.serving.slow_requests import expected_duration

LOG = logs.get(__name__)

RANGES = ("Range", "RangeStream")
SUMMARY_DELAY_S = 1.0
RECORD_MARGIN = 1.2
"""A call replaces the slowest or largest one only if it exceeds it by this factor.
In a queue, every call is a little slower than the one before."""
EDGE_BYTES = 128
"""A response's counts are within this distance of one of its ends."""


class SlowLog:
    """A member's log of slow calls."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._budget = logs.LineBudget()
        self._held: dict[str, tuple[Finished, bytes, float]] = {}
        """The slowest and the largest call over the budget."""
        self._slowest_s, self._largest = -1.0, -1.0
        self.count = 0
        """Number of slow calls, logged or not."""
        self._reported = 0
        """Number of slow calls that were logged, or reported as dropped."""

    def threshold_s(self, method: str) -> float:
        """Return the duration above which a call is slow."""
        settings = self._replica.settings
        if method in RANGES:  # etcd counts a read as an apply.
            return min(settings.slow_request_s, settings.slow_apply_s)
        return settings.slow_request_s

    def wants(self, seconds: float, size: int) -> bool:
        """Return whether ``add`` might log such a call. If not, use ``skip``."""
        return (
            seconds > self._slowest_s
            or size > self._largest
            or self._budget.has_room(self._replica.clock.now())
        )

    def skip(self, count: int) -> None:
        """Count slow calls that are not worth describing."""
        self.count += count

    def add(self, call: Finished, response: bytes) -> None:
        """Log a slow call now, later or never."""
        self.count += 1
        if len(response) > 2 * EDGE_BYTES:
            response = response[:EDGE_BYTES] + response[-EDGE_BYTES:]
        item = call, response, self._replica.wall_now() - call.seconds
        if self._budget.take(self._replica.clock.now()):
            self._write(*item)
            return
        if not self._held:
            self._replica.shell.schedule(self._summarize, SUMMARY_DELAY_S)
        if call.seconds > self._slowest_s:
            self._held["slowest"], self._slowest_s = item, call.seconds * RECORD_MARGIN
        if call.size > self._largest:
            self._held["largest"], self._largest = item, call.size * RECORD_MARGIN

    def _summarize(self) -> None:
        held, self._held = self._held, {}
        self._slowest_s, self._largest = -1.0, -1.0
        for item in {id(item): item for item in held.values()}.values():
            self._write(*item)
        if dropped := self.count - self._reported:
            self._reported = self.count
            LOG.warn("too many slow requests to log", dropped=dropped)

    def _write(self, call: Finished, response: bytes, started_at: float) -> None:
        self._reported += 1
        settings, request = self._replica.settings, call.parse()
        content = "" if request is None else request_text(request)
        request_count, response_count = _counts(call, request, response)
        took = format_seconds(round(call.seconds, 6))
        fields: dict[str, Any] = {"took": took, "remote": call.address}
        fields["user"] = call.user
        for first in key_ranges(request)[:1]:
            names = first.fields()
            fields |= {"key": names["key"], "range_end": names["range_end"]}
        if call.error:
            fields["error"] = call.error
        if call.method in RANGES and call.seconds > settings.slow_apply_s:
            LOG.warn(
                "apply request took too long",
                **fields,
                **expected_duration(settings.slow_apply_s),
                prefix="read-only range ",
                request=content,
                response=f"count:{response_count} size:{call.response_bytes}",
            )
        if call.seconds > settings.slow_request_s:
            start = datetime.fromtimestamp(started_at, UTC)
            fields |= {
                "start time": start.strftime(logs.TIME_FORMAT),
                "time spent": took,
                "response type": call.path,
                "request count": request_count,
                "request size": len(call.request),
                "response count": response_count,
                "response size": call.response_bytes,
                "request content": content,
                "expected_duration": format_seconds(settings.slow_request_s),
                "count": 1,
                "oldest": call.method if request is None else request.DESCRIPTOR.name,
            }
            LOG.warn("request stats", **fields)


def _counts(call: Finished, request: Message | None, edges: bytes) -> tuple[int, int]:
    """Return etcd's request and response counts, which are -1 outside of KV.

    ``edges`` holds both ends of the response. Parsing all of it could take seconds.
    """
    if isinstance(request, rpc_pb2.PutRequest):
        return 1, 0
    if isinstance(request, rpc_pb2.DeleteRangeRequest):
        return 0, _field_after_header(edges, 2)
    if isinstance(request, rpc_pb2.TxnRequest):
        succeeded = _field_after_header(edges, 2)
        return len(request.success if succeeded else request.failure), 0
    if not isinstance(request, rpc_pb2.RangeRequest):
        return -1, -1
    if call.method == "RangeStream" and call.response_bytes <= EDGE_BYTES:
        edges = edges[2:]  # The tag and length of the nested RangeResponse.
    if call.error or len(edges) <= 2 + edges[1]:  # There is only a header.
        return 0, 0
    # The count is the last field; only the last byte of a varint is below 0x80.
    start = len(edges) - 1
    first = max(len(edges) - 9, 0)  # A count has at most nine bytes.
    while start > first and edges[start - 1] >= 0x80:
        start -= 1
    # The zero ends the number even if the response has no count.
    return 0, read_varint(edges + b"\0", start)[0]


def _field_after_header(response: bytes, number: int) -> int:
    """Return a varint field that follows the header, which is under 128 bytes long."""
    rest = response[2 + response[1] :] if response else b""
    return read_varint(rest, 1)[0] if rest[:1] == bytes([number << 3]) else 0
