"""A member's meters and viewers, and the method that viewers poll.

Invariants:

1. The meters sample if and only if there is a viewer, and only then does a timer run.
2. Every poll needs the root role, because a report names other users' keys.
3. Memory is bounded by ``VIEWERS_MAX`` windows and ``SLOWEST_MAX`` requests.
"""

from __future__ import annotations

from heapq import nlargest
from random import Random
from typing import TYPE_CHECKING, Any

import msgspec
from google.protobuf.message import DecodeError
from google.protobuf.wrappers_pb2 import BytesValue

from revstore import errors
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Call, Method, MethodKind
from revstore_features.activity.finished import (
    Finished,
    KeyRange,
    key_range,
    key_ranges,
    user_name,
)
from revstore_features.activity.meters import Meter
from revstore_features.activity.reports import (
    GRACE_S,
    POLL_PATH,
    LaggingWatcher,
    MemberAddress,
    MemberReport,
    Poll,
    SlowRequest,
)
from revstore_features.activity.slow_log import SlowLog
from revstore_member.replica.components import Component
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.request_text import show_name
from revstore_member.state.watch.stream import WatchStream
from revstore_member.state.watch.watcher import Watcher, WatcherState

if TYPE_CHECKING:
    from revstore_features.activity.recording import WorkloadSampler
    from revstore_features.activity.windows import Window

OPERATOR_SERVICE = "/revstore.Clients/"
"""Its calls are no load, and a listing waits for its interval by design."""
VIEWERS_MAX = 16
SLOWEST_MAX = 20
RECENT_S = 60.0
TICK_S = 1.0
TOO_MANY_VIEWERS = ApiError(
    Code.RESOURCE_EXHAUSTED,
    f"revstore: this member already has {VIEWERS_MAX} activity viewers; close one",
)
_LAGGING = (WatcherState.BLOCKED, WatcherState.BEHIND)


class Activity(Component):
    """Observes the calls of a member's clients."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.slow_log = SlowLog(replica)
        self.meters: dict[str, Meter] = {}
        self.viewers: dict[str, Window] = {}
        self._slowest = _Slowest()
        self._sampler: WorkloadSampler | None = None
        """Set while a viewer records a workload."""
        self._random = Random(0).random
        self._is_ticking = False

    def wrap(self, method: Method) -> Method:
        """Give a method its meter. Viewers do not see their own polls."""
        path = method.path
        if path.startswith(OPERATOR_SERVICE):
            return method
        now, auth = self._replica.clock.now, self._replica.auth
        on_failure = self._replica.events.call_failed.notify
        meter = Meter(
            path, now, auth, self.slow_log, self._on_sample, self._random, on_failure
        )
        if path != POLL_PATH:
            self.meters[path] = meter
        return meter.wrap(method)

    def methods(self) -> list[Method]:
        """Return the method that viewers call."""
        return [Method(POLL_PATH, MethodKind.UNARY, self._serve)]

    def _serve(self, call: Call, message: bytes) -> None:
        auth = self._replica.auth
        try:
            poll = msgspec.json.decode(BytesValue.FromString(message).value, type=Poll)
            auth.check_admin(auth.authenticate(call.metadata()))
            report = self._poll(poll)
        except (DecodeError, msgspec.MsgspecError, UnicodeError, RecursionError) as exc:
            call.fail(errors.bad_request(str(exc)))
        except ApiError as error:
            call.fail(error)
        else:
            call.reply(
                BytesValue(value=msgspec.json.encode(report)).SerializeToString()
            )

    def _poll(self, poll: Poll) -> MemberReport:
        replica, now = self._replica, self._replica.clock.now()
        recorded = self._record(poll.viewer) if poll.records else None
        was_sampling, window = bool(self.viewers), self.viewers.pop(poll.viewer, None)
        totals = {meter.name: meter.total() for meter in self.meters.values()}
        if poll.interval_s:
            if len(self.viewers) >= VIEWERS_MAX:
                raise TOO_MANY_VIEWERS.fresh()
            from revstore_features.activity.windows import (
                Window,  # Not needed at startup.
            )

            self.viewers[poll.viewer] = Window(poll, now, totals)
        self._switch_sampling(was_sampling)
        report = MemberReport(
            member_id=f"{replica.member_id:x}",
            members=[
                MemberAddress(f"{m.ID:x}", show_name(m.name), tuple(m.clientURLs))
                for m in replica.members()
            ],
            slowest=self._slowest.report(now)[: poll.limit],
            watchers=self._lagging_watchers(poll.limit),
            recorded=recorded,
        )
        if window is not None:
            window.fill(report, now, totals)
        return report

    def _record(self, viewer: str) -> dict[str, Any]:
        if self._sampler is None:
            from revstore_features.activity.recording import (
                WorkloadSampler,  # As for Window.
            )

            self._sampler = WorkloadSampler(self._replica)
        return self._sampler.report(viewer)

    def _switch_sampling(self, was_sampling: bool) -> None:
        if self._sampler is not None and not self._sampler.keep_only(self.viewers):
            self._sampler = None
        if bool(self.viewers) != was_sampling:
            for meter in self.meters.values():
                if self.viewers:
                    meter.start_sampling()
                else:
                    meter.stop_sampling()
        if self.viewers and not self._is_ticking:
            self._is_ticking = True
            self._replica.shell.schedule(self._tick, TICK_S)

    def _tick(self) -> None:
        self._is_ticking = False
        now, was_sampling = self._replica.clock.now(), bool(self.viewers)
        self.viewers = {
            viewer: window
            for viewer, window in self.viewers.items()
            if now < window.opened_at + window.poll.interval_s + GRACE_S
        }
        for meter in self.meters.values():
            meter.tick()
        self._switch_sampling(was_sampling)

    def _on_sample(self, call: Finished, response: bytes, weight: float) -> None:
        if weight and self._sampler is not None:
            self._sampler.add(call, response, weight)
        now = self._replica.clock.now()
        is_among_slowest = self._slowest.wants(call.seconds, now)
        if not weight and not is_among_slowest:
            return
        ranges = [keys.whole() for keys in key_ranges(call.parse())]
        if is_among_slowest:
            self._slowest.add(call, ranges[0] if ranges else KeyRange(), now)
        for window in self.viewers.values() if weight else ():
            window.add(call, ranges, weight)

    def _lagging_watchers(self, limit: int) -> list[LaggingWatcher]:
        found: list[tuple[Watcher, WatchStream, int]] = []
        for watch in [each for each in self._replica.client_watches if each.unsynced]:
            if lagging := [w for w in watch.watchers.values() if w.state in _LAGGING]:
                last = min(lagging, key=lambda w: w.next_revision)
                found.append((last, watch, len(lagging)))
        worst = nlargest(limit, found, key=lambda item: -item[0].next_revision)
        return [self._describe_watcher(*item) for item in worst]

    def _describe_watcher(
        self, watcher: Watcher, watch: WatchStream, count: int
    ) -> LaggingWatcher:
        stream = self._replica.client_watches[watch]
        key, end = watcher.spec.key, watcher.spec.end
        return LaggingWatcher(
            **key_range(key, b"\0" if end is None else end).fields(),
            user=user_name(self._replica.auth, stream.metadata()),
            address=show_name(stream.peer()),
            state="not reading" if watch.blocked else "catching up",
            revisions_behind=self._replica.store.revision + 1 - watcher.next_revision,
            watchers=count,
        )


class _Slowest:
    """The slowest recent requests. One that a client repeats is listed once."""

    def __init__(self) -> None:
        self._requests: dict[tuple[str, KeyRange, str], tuple[SlowRequest, float]] = {}
        self._floor_s = self._floor_until = 0.0

    def wants(self, seconds: float, now: float) -> bool:
        return seconds > self._floor_s or (seconds > 0 and now > self._floor_until)

    def add(self, call: Finished, keys: KeyRange, now: float) -> None:
        name = call.method, keys, call.address
        known, at = self._requests.get(name, (None, now))
        if known and known.seconds >= call.seconds and now - at < RECENT_S:
            return
        request = SlowRequest(
            **keys.fields(),
            method=call.method,
            user=call.user,
            address=call.address,
            seconds=call.seconds,
            age_s=0.0,
            request_bytes=len(call.request),
            response_bytes=call.response_bytes,
            error=call.error,
        )
        self._requests[name] = request, now
        self._prune(now)

    def _prune(self, now: float) -> None:
        recent = [
            item for item in self._requests.items() if now - item[1][1] < RECENT_S
        ]
        recent.sort(key=lambda item: -item[1][0].seconds)
        self._requests = dict(recent[:SLOWEST_MAX])
        self._floor_s = 0.0
        if len(recent) >= SLOWEST_MAX:
            self._floor_s = recent[SLOWEST_MAX - 1][1][0].seconds
            self._floor_until = min(at for _, at in self._requests.values()) + RECENT_S

    def report(self, now: float) -> list[SlowRequest]:
        self._prune(now)
        return [
            msgspec.structs.replace(request, age_s=now - at)
            for request, at in self._requests.values()
        ]
