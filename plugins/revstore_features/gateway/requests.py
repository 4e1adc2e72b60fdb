"""Turns gateway requests into messages, at a bounded cost to other clients.

Invariants:

1. A body is parsed in one step, so the number of its JSON values is limited.
2. Bodies with many values are converted one at a time. They wait only for each other,
   and only one parsed body is in memory. Their queue is limited in bytes.
3. Parsing a large body is a long step, even if it has few values. The other bodies
   therefore queue by size, so that none waits for dozens of much larger ones.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from revstore.common.steps import Steps, finish
from revstore.errors import (
    TOO_MANY_REQUESTS,
    ApiError,
    Code,
    bad_request,
    message_too_large,
)
from revstore_features.gateway.conversions import Conversions, size_class
from revstore_features.gateway.json_messages import (
    VALUES_PER_STEP,
    count_values,
    from_json,
    read_values,
)
from revstore_features.gateway.rules import Rule

INLINE_BYTES_MAX = 16 * 1024
"""Larger messages are converted in steps."""
VALUES_MAX = 100_000
VALUES_PER_TXN_OP = 32
"""The limit grows by this much for each operation that ``max-txn-ops`` allows."""
CHEAP_VALUES_MAX = 5_000
"""Enough for a full transaction at the default ``max-txn-ops``."""
QUEUE_BYTES_MAX = 64 * 1024 * 1024
MESSAGES_PER_STEP = 32

_TIMEOUT = re.compile(r"([+-]?[0-9]{1,18})([HMSmun])")
_TIMEOUT_UNITS_S = {"H": 3600, "M": 60, "S": 1, "m": 1e-3, "u": 1e-6, "n": 1e-9}


@dataclass(slots=True)
class Body:
    """A request body that waits for its conversion."""

    rule: Rule
    data: bytes
    done: Callable[[list[bytes] | ApiError], None]
    is_cancelled: Callable[[], bool]


@dataclass
class RequestReader:
    """Converts the bodies of one listener."""

    conversions: Conversions
    request_bytes_max: int
    txn_ops_max: int
    _costly_bytes: int = 0
    """The total size of the queued bodies with many values."""

    def read(self, body: Body) -> None:
        """Call ``body.done`` with the serialized requests, now or later."""
        size = len(body.data)
        values = count_values(body.data)
        values_max = VALUES_MAX + VALUES_PER_TXN_OP * self.txn_ops_max
        if values > values_max:
            reason = f"the request has over {values_max} JSON values; split it up"
            body.done(ApiError(Code.RESOURCE_EXHAUSTED, f"revstore: {reason}"))
        elif values <= VALUES_PER_STEP and size <= INLINE_BYTES_MAX:
            body.done(finish(self._convert(body)))
        elif values <= CHEAP_VALUES_MAX:
            queue = size_class("request", size)
            self.conversions.run(
                queue, self._convert(body), body.done, body.is_cancelled
            )
        elif self._costly_bytes and self._costly_bytes + size > QUEUE_BYTES_MAX:
            body.done(TOO_MANY_REQUESTS)
        else:
            self._start_costly(body)

    def _start_costly(self, body: Body) -> None:
        def steps() -> Steps[list[bytes] | ApiError]:
            return [] if body.is_cancelled() else (yield from self._convert(body))

        def done(result: list[bytes] | ApiError) -> None:
            self._costly_bytes -= len(body.data)
            body.done(result)

        self._costly_bytes += len(body.data)
        # The work must not be dropped, because ``done`` frees its room in the queue.
        self.conversions.run("costly request", steps(), done, lambda: False)

    def _convert(self, body: Body) -> Steps[list[bytes] | ApiError]:
        rule, requests = body.rule, list[bytes]()
        try:
            for value in read_values(body.data):
                if not requests:
                    yield  # Parsing has been a step of its own.
                message = yield from from_json(rule.request.DESCRIPTOR, value)
                if len(message) > self.request_bytes_max:
                    return message_too_large(len(message), self.request_bytes_max)
                requests.append(message)
                if not rule.client_streaming:
                    break
                if len(requests) % MESSAGES_PER_STEP == 0:
                    yield
        except ValueError as error:
            return bad_request(str(error))
        return requests or ([] if rule.client_streaming else [b""])


def parse_timeout(header: str) -> float | ApiError:
    """Return the seconds in a ``Grpc-Timeout`` header."""
    if match := _TIMEOUT.fullmatch(header):
        return int(match[1]) * _TIMEOUT_UNITS_S[match[2]]
    return ApiError(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {header}")
