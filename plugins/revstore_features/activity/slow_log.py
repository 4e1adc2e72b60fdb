"""Logs slow calls with etcd's messages and field names, at a bounded rate.

One expensive call delays many cheap ones, which could use up the budget. So among the
calls over the budget, the slowest and the largest of each second are logged anyway.
"""

from __future__ import annotations

import re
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
_KV_SERVICE = "/etcdserverpb.KV/"
_COUNT_FIELD = re.compile(rb"\x20([\x80-\xff]*[\x00-\x7f])\Z")
"""The tag and the varint of ``RangeResponse.count``, which ends the response."""
_COUNT_FIELD_BYTES_MAX = 11
_OUTCOME_TAG = b"\x10"
"""The tag of both ``DeleteRangeResponse.deleted`` and ``TxnResponse.succeeded``."""


class SlowLog:
    """A member's log of slow calls."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._budget = logs.LineBudget()
        self._held: dict[str, tuple[Finished, int, float]] = {}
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
        started_at = self._replica.wall_now() - call.seconds
        item = call, _outcome(call, response), started_at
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

    def _write(self, call: Finished, outcome: int, started_at: float) -> None:
        self._reported += 1
        settings, request = self._replica.settings, call.parse()
        content = "" if request is None else request_text(request)
        request_count, response_count = _counts(request, outcome)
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


def _counts(request: Message | None, outcome: int) -> tuple[int, int]:
    """Return etcd's request and response counts, which are -1 outside of KV."""
    if isinstance(request, rpc_pb2.PutRequest):
        return 1, 0
    if isinstance(request, rpc_pb2.TxnRequest):
        return len(request.success if outcome else request.failure), 0
    if isinstance(request, rpc_pb2.RangeRequest | rpc_pb2.DeleteRangeRequest):
        return 0, outcome
    return -1, -1


def _outcome(call: Finished, response: bytes) -> int:
    """Return a response's ``count``, ``deleted`` or ``succeeded``, or else 0.

    Parsing a large response could block the loop for seconds, so this reads only the
    one field. Protobuf omits it if it is 0.
    """
    if call.error or not response or not call.path.startswith(_KV_SERVICE):
        return 0
    if call.method in ("DeleteRange", "Txn"):
        end = _header_end(response, 0)
        has_field = response.startswith(_OUTCOME_TAG, end)
        return read_varint(response, end + 1)[0] if has_field else 0
    if call.method not in RANGES:
        return 0
    start = 0
    if call.method == "RangeStream":  # Its last message wraps a RangeResponse.
        _, start = read_varint(response, 1)
    fields = memoryview(response)[_header_end(response, start) :]
    count = _COUNT_FIELD.search(fields[-_COUNT_FIELD_BYTES_MAX:])
    return read_varint(count[1], 0)[0] if count else 0


def _header_end(response: bytes, start: int) -> int:
    """Return the position after the header, which is a response's first field."""
    size, position = read_varint(response, start + 1)
    return position + size
