"""Turns gateway requests into messages, at a bounded cost to other clients.

Invariants:

1. A body is parsed in one step, so the number of its JSON values is limited.
2. Bodies with many values are converted one at a time. They wait only for each other,
   and only one parsed body is in memory. Their queue is limited in bytes.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from revstore.api.gateway_rules import Rule
from revstore.api.json_messages import (
    VALUES_PER_STEP,
    count_values,
    from_json,
    read_values,
)
from revstore.common.steps import Steps, finish
from revstore.errors import (
    TOO_MANY_REQUESTS,
    ApiError,
    Code,
    bad_request,
    message_too_large,
)
from revstore.replica.replica import Replica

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

    replica: Replica
    request_bytes_max: int
    txn_ops_max: int
    _costly: deque[Body] = field(default_factory=deque)
    """The body that is being converted, followed by the waiting ones."""
    _costly_bytes: int = 0

    def read(self, body: Body) -> None:
        """Call ``body.done`` with the serialized requests, now or later."""
        values = count_values(body.data)
        values_max = VALUES_MAX + VALUES_PER_TXN_OP * self.txn_ops_max
        if values > values_max:
            reason = f"the request has over {values_max} JSON values; split it up"
            body.done(ApiError(Code.RESOURCE_EXHAUSTED, f"revstore: {reason}"))
        elif values <= VALUES_PER_STEP and len(body.data) <= INLINE_BYTES_MAX:
            body.done(finish(self._convert(body)))
        elif values <= CHEAP_VALUES_MAX:
            self._start(body, body.done)
        elif self._costly and self._costly_bytes + len(body.data) > QUEUE_BYTES_MAX:
            body.done(TOO_MANY_REQUESTS)
        else:
            self._costly.append(body)
            self._costly_bytes += len(body.data)
            if len(self._costly) == 1:
                self._start(body, self._on_costly_done)

    def _start(
        self, body: Body, done: Callable[[list[bytes] | ApiError], None]
    ) -> None:
        def steps() -> Steps[list[bytes] | ApiError]:
            yield  # Let the transport finish with its other input first.
            return [] if body.is_cancelled() else (yield from self._convert(body))

        # The scheduler must not drop the work, because ``done`` advances the queue.
        self.replica.long_reads.run(steps(), done, lambda: False)

    def _on_costly_done(self, result: list[bytes] | ApiError) -> None:
        body = self._costly.popleft()
        self._costly_bytes -= len(body.data)
        if self._costly:
            self._start(self._costly[0], self._on_costly_done)
        body.done(result)

    def _convert(self, body: Body) -> Steps[list[bytes] | ApiError]:
        rule, requests = body.rule, list[bytes]()
        try:
            for value in read_values(body.data):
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
