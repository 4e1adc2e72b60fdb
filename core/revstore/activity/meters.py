"""Times the calls of one method, through proxies that see each response.

Invariants:

1. A call that is neither slow nor sampled costs two clock readings and a comparison.
   A batch costs the same as one call.
2. A call is recorded once, after its response has been passed to the transport.
3. A call is sampled with a known probability, and then stands for the inverse of that
   many calls. Estimates are therefore unbiased.
"""

from __future__ import annotations

from abc import ABCMeta
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from math import inf
from operator import add
from random import Random

import msgspec

from revstore.activity.finished import Finished, user_name
from revstore.activity.reports import Load
from revstore.activity.slow_log import SlowLog
from revstore.common import logs
from revstore.errors import ApiError
from revstore.interfaces.transport import Call, CallBatch, Stream, StreamHandler
from revstore.replica.request_text import show
from revstore.replica.shared_state import ReplicaView

LOG = logs.get(__name__)

SAMPLES_PER_S = 100
"""Samples of a method for each of three measures: calls, bytes and time."""
PEAK_MARGIN = 1.2
"""Each new slowest call is reported if it beats the previous one by this factor."""
UNTIMED = ("Lock", "Campaign", "Snapshot")
"""These methods take long by design."""
CANCELED = "context canceled"

_Outcome = tuple[Call, bytes, bytes, int, float, str]
"""A call, its request, its last response, the bytes sent, the duration and an error."""


class Meter:
    """Passes a method's slow calls to the log, and its samples to ``on_sample``."""

    __slots__ = (
        "_auth",
        "_is_timed",
        "_last_second",
        "_log",
        "_mark",
        "_on_sample",
        "_path",
        "_peak_s",
        "_per_byte",
        "_per_call",
        "_per_second",
        "_random",
        "_slow_s",
        "name",
        "now",
        "started",
        "threshold_s",
        "total",
    )

    def __init__(
        self,
        path: str,
        replica: ReplicaView,
        log: SlowLog,
        on_sample: Callable[[Finished, float], None],
    ) -> None:
        """``on_sample`` gets a call and the number of calls that it stands for."""
        self._path, self.name = path, path.rpartition("/")[2]
        self._auth, self.now = replica.auth, replica.clock.now
        self._log, self._on_sample = log, on_sample
        self._is_timed = self.name not in UNTIMED
        self._slow_s = log.threshold_s(self.name) if self._is_timed else inf
        self.threshold_s = self._slow_s
        """Calls that take longer must be recorded. It is negative while sampling."""
        self.started = 0
        """Number of calls since the member started."""
        self.total = Load()
        """The exact load of all calls that finished while sampling."""
        self._mark, self._last_second = Load(), Load()
        self._per_call = self._per_byte = self._per_second = 1.0
        self._peak_s = 0.0

    def start_sampling(self, random: Random) -> None:
        self.threshold_s, self._random = -inf, random.random
        self._mark = copy(self.total)
        self.tick()

    def stop_sampling(self) -> None:
        self.threshold_s = self._slow_s

    def tick(self) -> None:
        """Adapt to the load of the last second. Call it every second while sampling."""
        self._last_second = copy(self.total)
        self._last_second.add(self._mark, -1)
        self._mark, self._peak_s = copy(self.total), 0.0
        self._set_probabilities()

    def _set_probabilities(self) -> None:
        """Make a call's probability proportional to its share of a second's load."""
        total, mark, last = self.total, self._mark, self._last_second
        self._per_call = SAMPLES_PER_S / max(total.calls - mark.calls, last.calls, 1)
        self._per_byte = SAMPLES_PER_S / max(total.size - mark.size, last.size, 1)
        seconds = max(total.seconds - mark.seconds, last.seconds, 1e-6)
        self._per_second = SAMPLES_PER_S / seconds

    def record(
        self,
        call: Call,
        request: bytes,
        response: bytes,
        seconds: float,
        error: str = "",
        streamed: int = 0,
    ) -> None:
        """Record a call. ``streamed`` is the size of the messages before the last."""
        received, sent = len(request), len(response) + streamed
        if seconds > self._slow_s:
            if self._log.wants(seconds, received + sent):
                self._report(
                    (call, request, response, sent, seconds, error), 0, log=True
                )
            else:
                self._log.skip(1)
        if self.threshold_s != -inf:
            return
        if not self._is_timed:
            seconds = 0.0
        total = self.total
        total.calls += 1.0
        total.request_bytes += received
        total.response_bytes += sent
        total.seconds += seconds
        if error:
            total.errors += 1.0
        chance = self._per_call + seconds * self._per_second
        chance += (received + sent) * self._per_byte
        if self._random() < chance:
            self._report((call, request, response, sent, seconds, error), chance)
        elif seconds > self._peak_s:
            self._report((call, request, response, sent, seconds, error), 0)

    def record_batch(
        self,
        calls: CallBatch,
        requests: Sequence[bytes],
        responses: Sequence[bytes],
        seconds: float,
    ) -> None:
        """Record calls that succeeded together, as ``record`` would."""

        def outcome(index: int) -> _Outcome:
            call, response = calls.split()[index], responses[index]
            return call, requests[index], response, len(response), seconds, ""

        count = len(requests)
        if seconds > self._slow_s:
            sizes = list(map(add, map(len, requests), map(len, responses)))
            skipped = count
            for index in range(count) if self._log.wants(seconds, max(sizes)) else ():
                if self._log.wants(seconds, sizes[index]):
                    self._report(outcome(index), 0, log=True)
                    skipped -= 1
            self._log.skip(skipped)
        if self.threshold_s != -inf:
            return
        received, sent = sum(map(len, requests)), sum(map(len, responses))
        total = self.total
        total.calls += count
        total.request_bytes += received
        total.response_bytes += sent
        total.seconds += seconds * count
        # Systematic sampling: lay the calls' probabilities end to end, and pick the
        # calls at a random point and at each whole step after it.
        base, per_byte = self._per_call + seconds * self._per_second, self._per_byte
        point = self._random()
        left = base * count + (received + sent) * per_byte - point
        for index in range(count) if left > 0 else ():
            chance = base + (len(requests[index]) + len(responses[index])) * per_byte
            point -= chance
            if point < 0:
                self._report(outcome(index), chance)
                left -= 1
                if left <= 0:
                    break
                point %= 1.0
        if seconds > self._peak_s:
            self._report(outcome(0), 0)

    def _report(self, outcome: _Outcome, chance: float, *, log: bool = False) -> None:
        """Report a call that was picked with this probability, or 0 if not by lot."""
        call, request, response, sent, seconds, error = outcome
        try:
            finished = Finished(
                path=self._path,
                request=request,
                response_bytes=sent,
                seconds=seconds,
                error=error and show(error.encode(errors="replace")),
                user=user_name(self._auth, call.metadata()),
                address=show(call.peer().encode(errors="replace")),
            )
            if log:
                self._log.add(finished, response)
            self._on_sample(finished, chance and max(1 / chance, 1.0))
        except Exception:
            # The caller may be applying an entry, where an exception stops the member.
            LOG.exception("failed to describe a call", method=self._path)
        self._peak_s = max(self._peak_s, seconds * PEAK_MARGIN)
        if chance:
            self._set_probabilities()


class _ProxyMeta(msgspec.StructMeta, ABCMeta):
    """Allows a Struct to implement an interface; structs are created in C."""


class TimedCall(msgspec.Struct, Call, eq=False, metaclass=_ProxyMeta):
    """A unary call that reports to a meter."""

    _meter: Meter
    _call: Call
    _metadata: Mapping[str, str]
    _request: bytes
    _started_at: float
    """Infinite once the call has been recorded."""

    def metadata(self) -> Mapping[str, str]:
        return self._metadata

    def peer(self) -> str:
        return self._call.peer()

    def reply(self, message: bytes) -> None:
        self._call.reply(message)
        meter = self._meter
        seconds = meter.now() - self._started_at
        if seconds > meter.threshold_s:
            self._started_at = inf
            meter.record(self._call, self._request, message, seconds)

    def fail(self, error: ApiError) -> None:
        self._call.fail(error)
        self._record_failure(error.message)

    def cancelled(self) -> bool:
        if not self._call.cancelled():
            return False
        # Services drop such a call without a response. It may be the slowest of all.
        self._record_failure(CANCELED)
        return True

    def _record_failure(self, error: str) -> None:
        meter = self._meter
        seconds, self._started_at = meter.now() - self._started_at, inf
        if seconds > meter.threshold_s:
            meter.record(self._call, self._request, b"", seconds, error)


class TimedBatch(msgspec.Struct, CallBatch, eq=False, metaclass=_ProxyMeta):
    """A batch that reports to a meter."""

    _meter: Meter
    _calls: CallBatch
    _metadata: Mapping[str, str]
    _requests: Sequence[bytes]
    _started_at: float
    _split: list[TimedCall] | None = None

    def metadata(self) -> Mapping[str, str]:
        return self._metadata

    def reply(self, messages: Sequence[bytes]) -> None:
        if self._split is not None:
            for call, message in zip(self._split, messages, strict=True):
                call.reply(message)
            return
        self._calls.reply(messages)
        meter = self._meter
        seconds = meter.now() - self._started_at
        if seconds > meter.threshold_s:
            self._started_at = inf
            meter.record_batch(self._calls, self._requests, messages, seconds)

    def split(self) -> Sequence[Call]:
        if self._split is None:
            self._split = [
                TimedCall(self._meter, call, self._metadata, request, self._started_at)
                for call, request in zip(
                    self._calls.split(), self._requests, strict=True
                )
            ]
        return self._split


class TimedStream(Stream, StreamHandler):
    """A call with one request and many responses that reports to a meter."""

    def __init__(self, meter: Meter, stream: Stream) -> None:
        self._meter, self._stream = meter, stream
        self.handler = StreamHandler()
        self._started_at = meter.now()
        self._request = self._last = b""
        self._streamed = 0

    def metadata(self) -> Mapping[str, str]:
        return self._stream.metadata()

    def peer(self) -> str:
        return self._stream.peer()

    def cancelled(self) -> bool:
        return self._stream.cancelled()

    def writable(self) -> bool:
        return self._stream.writable()

    def send(self, message: bytes) -> None:
        self._streamed += len(self._last)
        self._last = message
        self._stream.send(message)

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def finish(self) -> None:
        self._stream.finish()
        self._record("")

    def fail(self, error: ApiError) -> None:
        self._stream.fail(error)
        self._record(error.message)

    def on_message(self, message: bytes) -> None:
        self._request = message
        self.handler.on_message(message)

    def on_half_close(self) -> None:
        self.handler.on_half_close()

    def on_writable(self) -> None:
        self.handler.on_writable()

    def on_cancel(self) -> None:
        self.handler.on_cancel()
        self._record(CANCELED)

    def _record(self, error: str) -> None:
        meter, last = self._meter, self._last
        seconds, self._started_at = meter.now() - self._started_at, inf
        self.handler, self._last = StreamHandler(), b""  # Break the reference cycle.
        if seconds > meter.threshold_s:
            meter.record(
                self._stream, self._request, last, seconds, error, self._streamed
            )
