"""Times the calls of one method, through proxies that see each response.

Invariants:

1. A call that is neither slow nor sampled costs two clock readings and a count in a
   histogram. A batch costs the same as one call.
2. A call is recorded once, after its response has been passed to the transport.
3. A call is sampled with a known probability, and then stands for the inverse of that
   many calls. Estimates are therefore unbiased.
4. Under heavy load, a run of ordinary unbatched calls is recorded as copies of its last
   call, because adding up each of them would take a tenth of their time.
"""

from __future__ import annotations

from abc import ABCMeta
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from operator import add

import msgspec

from revstore.common import logs
from revstore.common.histogram import DISK_BOUNDS_S, Durations
from revstore.errors import ApiError
from revstore.interfaces.transport import (
    BatchFunction,
    Call,
    CallBatch,
    Method,
    OnRoom,
    Stream,
    StreamFunction,
    StreamHandler,
    UnaryFunction,
)
from revstore_features.activity.finished import Finished, user_name
from revstore_features.activity.reports import Load
from revstore_features.activity.slow_log import RECORD_MARGIN, SlowLog
from revstore_member.replica.serving.request_text import show_name
from revstore_member.state.auth.store import AuthStore

LOG = logs.get(__name__)

SAMPLES_PER_S = 50
"""Samples of a method for each of three measures: calls, bytes and time."""
RUNS_PER_S = 1000
"""Runs are longer than one call above this many calls per second."""
RUN_CALLS_MAX = 32
ORDINARY_FACTOR = 4
"""An ordinary call succeeds within this multiple of the mean size and duration."""
UNTIMED = ("Lock", "Campaign", "Snapshot")
"""These methods take long by design."""
FINITE_STREAMS = ("/etcdserverpb.KV/RangeStream", "/etcdserverpb.Maintenance/Snapshot")
CANCELED = "context canceled"
_HASH_BOUNDS_S = tuple(0.01 * 2**power for power in range(15))
_LONG_BOUNDS_S = {
    "Defragment": tuple(0.1 * 2**power for power in range(13)),
    "Snapshot": tuple(0.01 * 2**power for power in range(17)),
    "Hash": _HASH_BOUNDS_S,
    "HashKV": _HASH_BOUNDS_S,
}
"""etcd's buckets for the methods that have a metric of their own."""

_Outcome = tuple[Call | tuple[CallBatch, int], bytes, bytes, int, float, str]
"""A call, its request, its last response, the bytes sent, the duration and an error."""


@dataclass(slots=True, eq=False, repr=False)
class Meter:
    """Passes a method's slow calls to the log, and its samples to ``on_sample``."""

    path: str
    now: Callable[[], float]
    _auth: AuthStore
    _log: SlowLog
    _on_sample: Callable[[Finished, bytes, float], None]
    """Gets a call, its last response, and the number of calls that it stands for."""
    _random: Callable[[], float]
    on_failure: Callable[[str, Call, ApiError], None]
    durations: Durations = field(init=False)
    started: int = 0
    """Number of calls since the member started."""
    threshold_s: float = inf
    """Calls that take longer must be recorded. It is negative while sampling."""
    skip: int = 0
    """Number of ordinary calls to ignore before the last one of the run."""
    ordinary_s: float = -inf
    ordinary_bytes: float = 0.0
    _run: int = 1
    _slow_s: float = inf
    _is_timed: bool = True
    _is_sampling: bool = False
    _peak_s: float = 0.0
    # The totals are not a ``Load``, because a struct's fields are slower to update.
    _calls: int = 0
    _errors: int = 0
    _received: int = 0
    _sent: int = 0
    _seconds: float = 0.0
    _mark: Load = field(default_factory=Load)
    """The totals at the last tick."""
    _last_second: Load = field(default_factory=Load)
    _per_call: float = 1.0
    _per_byte: float = 0.0
    _per_second: float = 0.0

    def __post_init__(self) -> None:
        self.durations = Durations(_LONG_BOUNDS_S.get(self.name, DISK_BOUNDS_S))
        self._is_timed = self.name not in UNTIMED
        if self._is_timed:
            self.threshold_s = self._slow_s = self._log.threshold_s(self.name)

    @property
    def name(self) -> str:
        return self.path.rpartition("/")[2]

    def wrap(self, method: Method) -> Method:
        """Return the method with its calls timed, unless it is an endless stream."""
        unary, batch, stream = method.unary, method.batch, method.stream
        if stream is not None and method.path in FINITE_STREAMS:
            stream = partial(self._open_timed, stream)
        return msgspec.structs.replace(
            method,
            unary=unary and self._time_calls(unary),
            batch=batch and self._time_batches(batch),
            stream=stream,
        )

    def _time_calls(self, serve: UnaryFunction) -> UnaryFunction:
        now = self.now

        def serve_timed(call: Call, message: bytes) -> None:
            self.started += 1
            serve(TimedCall(self, call, call.metadata(), message, now()), message)

        return serve_timed

    def _time_batches(self, serve: BatchFunction) -> BatchFunction:
        now = self.now

        def serve_timed(calls: CallBatch, messages: Sequence[bytes]) -> bool:
            timed = TimedBatch(self, calls, calls.metadata(), messages, now())
            if not serve(timed, messages):
                return False
            self.started += len(messages)
            return True

        return serve_timed

    def _open_timed(self, open_stream: StreamFunction, stream: Stream) -> StreamHandler:
        self.started += 1
        return TimedStream(self, stream, open_stream)

    def total(self) -> Load:
        """Return the load of all calls that finished while sampling."""
        return Load(
            calls=self._calls,
            errors=self._errors,
            request_bytes=self._received,
            response_bytes=self._sent,
            seconds=self._seconds,
        )

    def start_sampling(self) -> None:
        self._is_sampling, self.threshold_s, self._mark = True, -inf, self.total()
        self.skip, self._run = 0, 1
        self.tick()

    def stop_sampling(self) -> None:
        self._is_sampling, self.threshold_s = False, self._slow_s

    def tick(self) -> None:
        """Adapt to the load of the last second. Call it every second while sampling."""
        self._last_second = last = self.total()
        last.add(self._mark, -1)
        factor = ORDINARY_FACTOR / max(last.calls, 1)
        self.ordinary_s = min(last.seconds * factor, self._slow_s)
        self.ordinary_bytes = last.size * factor
        self._mark, self._peak_s = self.total(), 0.0
        self._set_probabilities()

    def _set_probabilities(self) -> None:
        """Make a call's probability proportional to its share of a second's load."""
        mark, last = self._mark, self._last_second
        calls = max(self._calls - mark.calls, last.calls, 1)
        size = max(self._received + self._sent - mark.size, last.size, 1)
        seconds = max(self._seconds - mark.seconds, last.seconds, 1e-6)
        self._per_call = SAMPLES_PER_S / calls
        self._per_byte = SAMPLES_PER_S / size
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
        received = len(request)
        sent = len(response) + streamed
        if seconds > self._slow_s:
            if self._log.wants(seconds, received + sent):
                self._report(
                    (call, request, response, sent, seconds, error), 0, log=True
                )
            else:
                self._log.skip(1)
        if not self._is_sampling:
            return
        if not self._is_timed:
            seconds = 0.0
        copies = 1
        if error:
            self._errors += 1
        elif seconds <= self.ordinary_s and received + sent <= self.ordinary_bytes:
            copies = self._end_run()
        self._calls += copies
        self._received += received * copies
        self._sent += sent * copies
        self._seconds += seconds * copies
        chance = self._per_call + seconds * self._per_second
        chance += (received + sent) * self._per_byte
        if self._random() < chance * copies:
            chance = min(chance, 1 / copies)
            self._report((call, request, response, sent, seconds, error), chance)
        elif seconds > self._peak_s:
            self._report((call, request, response, sent, seconds, error), 0)

    def _end_run(self) -> int:
        """Return the length of the run that ends now, and start the next one."""
        # Random lengths keep clients that take turns from hiding each other.
        length_max = min(self._last_second.calls / RUNS_PER_S, RUN_CALLS_MAX)
        length, self.skip = self._run - self.skip, int(self._random() * length_max)
        self._run = self.skip + 1
        return length

    def record_batch(
        self,
        calls: CallBatch,
        requests: Sequence[bytes],
        responses: Sequence[bytes],
        seconds: float,
    ) -> None:
        """Record calls that succeeded together, as ``record`` would."""

        def outcome(index: int) -> _Outcome:
            call, response = (calls, index), responses[index]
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
        if not self._is_sampling:
            return
        received, sent = sum(map(len, requests)), sum(map(len, responses))
        self._calls += count
        self._received += received
        self._sent += sent
        self._seconds += seconds * count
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
            if isinstance(call, tuple):
                metadata, peer = call[0].metadata(), call[0].peer(call[1])
            else:
                metadata, peer = call.metadata(), call.peer()
            finished = Finished(
                path=self.path,
                request=request,
                response_bytes=sent,
                seconds=seconds,
                error=show_name(error),
                user=user_name(self._auth, metadata),
                address=show_name(peer),
            )
            if log:
                self._log.add(finished, response)
            self._on_sample(finished, response, chance and max(1 / chance, 1.0))
        except Exception:
            # The caller may be applying an entry, where an exception stops the member.
            LOG.exception("failed to describe a call", method=self.path)
        self._peak_s = max(self._peak_s, seconds * RECORD_MARGIN)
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
        if seconds >= 0.0:
            meter.durations.succeeded.observe(seconds)
        if seconds <= meter.threshold_s:
            return
        if (
            meter.skip
            and seconds <= meter.ordinary_s
            and len(self._request) + len(message) <= meter.ordinary_bytes
        ):
            meter.skip -= 1
        else:
            self._started_at = inf
            meter.record(self._call, self._request, message, seconds)

    def fail(self, error: ApiError) -> None:
        self._meter.on_failure(self._meter.path, self._call, error)
        self._call.fail(error)
        self._record_failure(error.message)

    def cancelled(self) -> bool:
        if not self._call.cancelled():
            return False
        # Services drop such a call without a response. It may be the slowest of all.
        self._record_failure(CANCELED)
        return True

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        return self._call.claim_room(size, on_room)

    def _record_failure(self, error: str) -> None:
        meter = self._meter
        seconds, self._started_at = meter.now() - self._started_at, inf
        if seconds >= 0.0:
            meter.durations.failed.observe(seconds)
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
        if seconds >= 0.0:
            meter.durations.succeeded.observe_many(seconds, len(messages))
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

    def __init__(
        self, meter: Meter, stream: Stream, open_stream: StreamFunction
    ) -> None:
        self._meter, self._stream = meter, stream
        self._started_at = meter.now()
        self._request = self._last = b""
        self._streamed = 0
        self.handler = open_stream(self)

    def metadata(self) -> Mapping[str, str]:
        return self._stream.metadata()

    def peer(self) -> str:
        return self._stream.peer()

    def cancelled(self) -> bool:
        return self._stream.cancelled()

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        return self._stream.claim_room(size, on_room)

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
        self._meter.on_failure(self._meter.path, self._stream, error)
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
        if seconds >= 0.0:
            meter.durations.share(seconds, 1, not error)
        if seconds > meter.threshold_s:
            meter.record(
                self._stream, self._request, last, seconds, error, self._streamed
            )
