"""Calls a policy on a thread, so that neither its work nor a hang stops the loop.

The thread gets a batch of writes at a time, because each handover costs more than a
simple check. It never touches the store: its reads are sent to the loop.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Any

import msgspec

from revstore.common.native import SimpleQueue, Thread, get_ident, get_within, monotonic
from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.interfaces.policy import (
    Policy,
    PrefixSize,
    Refusal,
    StoreReader,
    WriteRequest,
)
from revstore_member.replica.policies.forecast import Effect, Forecast, StillCounting
from revstore_member.replica.policies.meter import FIRST_KEY
from revstore_member.replica.policies.operations import Branch
from revstore_member.replica.policies.prefix_set import PrefixSet, end_of
from revstore_member.replica.policies.review import Review
from revstore_member.state.mvcc.reads.view import ReadTxn
from revstore_member.state.mvcc.rows.records import decode_kv

BATCH_S = 0.02
"""No further check begins after this long, so that a slow policy's verdicts do not wait."""
READ_TIMEOUT_S = 30.0
"""It only ends the thread of a member that has closed."""

StartRead = Callable[[Callable[[ReadTxn], Steps[Any]], Callable[[Any], None]], None]
"""Runs a read on the loop, and passes on its result or an ApiError. Thread-safe."""


class Decision(Enum):
    ACCEPTED = auto()
    REFUSED = auto()
    REFUSED_BY_SIZE = auto()
    """Refused after a look at a prefix's size, which may have been out of date."""
    UNCOUNTED = auto()
    FAILED = auto()


class Answer(msgspec.Struct, frozen=True):
    decision: Decision
    reason: str = ""
    error: BaseException | None = None


class CheckBatch(msgspec.Struct, eq=False):
    """Writes to check in order. The thread appends an answer for each, or for the first."""

    policy: Policy
    prefixes: PrefixSet
    reviews: Sequence[Review]
    forecast: Forecast | None = None
    in_flight: Sequence[Sequence[Branch]] = ()
    revision: int = 0
    """That of the forecast."""
    answers: list[Answer] = []


class _Abandoned(BaseException):
    """Raised in a thread whose check has taken too long."""


class Checker:
    """One thread. Call its methods on the loop."""

    def __init__(
        self, name: str, start_read: StartRead, on_done: Callable[[CheckBatch], None]
    ) -> None:
        """``on_done`` is called on the thread. Raises: RuntimeError, if none can start."""
        self._start_read = start_read
        self._on_done = on_done
        self._batches: SimpleQueue[CheckBatch | None] = SimpleQueue()
        self._is_stopped = False
        self._ident = 0
        self.is_running = True
        self._thread = Thread(target=self._run, name=f"policy-{name}", daemon=True)
        self._thread.start()

    def submit(self, batch: CheckBatch) -> None:
        self._batches.put(batch)

    def stop(self, wait_s: float = 0.0) -> None:
        """Let the thread end after its current check."""
        self._is_stopped = True
        self._batches.put(None)
        self._thread.join(wait_s)

    def abandon(self) -> None:
        """Like ``stop``, but interrupt the check as soon as it runs Python code.

        An endless loop would otherwise compete with the member for the GIL forever.
        """
        with suppress(
            ImportError, OSError, AttributeError
        ):  # A build may lack this interface.
            import ctypes

            interrupt = ctypes.pythonapi.PyThreadState_SetAsyncExc
            # Until ``stop``, the thread cannot end and pass its ID on to another.
            interrupt(ctypes.c_ulong(self._ident), ctypes.py_object(_Abandoned))
        self.stop()

    def _run(self) -> None:
        self._ident = get_ident()
        with suppress(_Abandoned):
            while (batch := self._batches.get()) is not None:
                self._check_all(batch)
                self._on_done(batch)
        self.is_running = False

    def _check_all(self, batch: CheckBatch) -> None:
        if batch.forecast is not None:
            for branches in batch.in_flight:
                batch.forecast.accept(branches, batch.forecast.effect(branches))
        ends_at = monotonic() + BATCH_S
        for review in batch.reviews:
            batch.answers.append(self._check(batch, review))
            if self._is_stopped or monotonic() >= ends_at:
                return

    def _check(self, batch: CheckBatch, review: Review) -> Answer:
        operations, prefixes, forecast = (
            review.operations,
            batch.prefixes,
            batch.forecast,
        )
        puts = [put for put in operations.puts if prefixes.covers(put.key)]
        deletes = list(filter(prefixes.is_touched_by, operations.deletes))
        effect = forecast.effect(operations.branches) if forecast else Effect({}, {})
        reader = _Reader(self._start_read, forecast, effect)
        check: Callable[[WriteRequest, StoreReader], object] = batch.policy.check
        try:
            # A policy that returns False or a reason must not let the write pass.
            if check(WriteRequest(review.user, puts, deletes), reader) is not None:
                raise TypeError("check must return None, or raise Refusal")
        except Refusal as refusal:
            by_size = reader.has_read_size
            decision = Decision.REFUSED_BY_SIZE if by_size else Decision.REFUSED
            return Answer(decision, _reason(refusal))
        except StillCounting:
            return Answer(Decision.UNCOUNTED)
        except BaseException as error:
            return Answer(Decision.FAILED, error=error)
        if forecast is not None:
            forecast.accept(operations.branches, effect)
        return Answer(Decision.ACCEPTED)


class _Reader(StoreReader):
    def __init__(
        self, start_read: StartRead, forecast: Forecast | None, effect: Effect
    ) -> None:
        self._start_read = start_read
        self._forecast = forecast
        self._effect = effect
        self.has_read_size = False

    def get(self, key: bytes) -> bytes | None:
        rows = self._read_rows(key, key + b"\0", 1) if key else []
        return decode_kv(rows[0]).value if rows else None

    def items(
        self, prefix: bytes, limit: int, start: bytes = b""
    ) -> list[tuple[bytes, bytes]]:
        first = max(prefix, start, FIRST_KEY)
        if not first.startswith(prefix) or limit <= 0:
            return []
        rows = self._read_rows(first, end_of(prefix), int(limit))
        return [(pair.key, pair.value) for pair in map(decode_kv, rows)]

    def added(self) -> Mapping[bytes, PrefixSize]:
        self._require_forecast()
        return dict(self._effect.added)

    def size_after(self, prefix: bytes) -> PrefixSize:
        self.has_read_size = True
        return self._require_forecast().size_after(prefix, self._effect)

    def _require_forecast(self) -> Forecast:
        if self._forecast is None:
            raise TypeError("a policy that needs sizes must set measures = True")
        return self._forecast

    def _read_rows(self, lo: bytes, hi: bytes | None, limit: int) -> list[bytes]:
        results: SimpleQueue[list[bytes] | ApiError] = SimpleQueue()
        self._start_read(
            partial(_scan, bytes(lo), hi and bytes(hi), limit), results.put
        )
        result = get_within(results, READ_TIMEOUT_S)
        if isinstance(result, ApiError):
            raise result.fresh()
        return result


def _scan(lo: bytes, hi: bytes | None, limit: int, txn: ReadTxn) -> Steps[list[bytes]]:
    rows: list[bytes] = []
    while True:
        page, resume = txn.view.page(lo, hi, limit - len(rows))
        rows += page
        if resume is None or len(rows) >= limit:
            return rows
        lo = resume
        yield


def _reason(refusal: Refusal) -> str:
    try:
        return str(refusal)
    except Exception:  # The reason may be any object, and the thread must go on.
        return ""
