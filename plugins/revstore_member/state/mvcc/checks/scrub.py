"""Verifies all rows, and compares them with the ledger (docs/design/checksums.md).

Each row must match its checksum, follow the one before it, and be found by a lookup.
Each keyspace's rows must add up to its tally. ``Scrub`` checks a store that is in use.
``verify_view`` checks one read view, and so does ``check_view``, which continues past
damage.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, compress, repeat

import msgspec

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Pair, Snapshot
from revstore_member.state.mvcc.bulk.batches import (
    BATCH_ROWS,
    RowBatch,
    add_to_tally,
    read_in_place,
    scan_batches,
)
from revstore_member.state.mvcc.checked import CheckedBackend, Delta
from revstore_member.state.mvcc.checks import findings
from revstore_member.state.mvcc.checks.checked_view import CheckedView, damaged
from revstore_member.state.mvcc.checks.checksums import EMPTY, Ledger
from revstore_member.state.mvcc.checks.findings import (
    Finding,
    row_finding,
    tally_finding,
)
from revstore_member.state.mvcc.checks.parked_keys import TolerantView
from revstore_member.state.mvcc.history.history import find_written_rows
from revstore_member.state.mvcc.rows.changes import decode_change
from revstore_member.state.mvcc.rows.meta_row import read_ledger
from revstore_member.state.mvcc.rows.parked import ParkedView
from revstore_member.state.mvcc.tables import (
    CHANGES,
    CURRENT,
    META,
    PARKED,
    REPLACED,
    ROW_KEYSPACES,
)

STEP_BYTES = 1 << 20
DISORDER_MAX = 100
"""Misplaced rows after which a scan is abandoned, because it may be in a cycle."""
_CHUNK = 64


class Part(msgspec.Struct, frozen=True):
    """The result of one step of ``check_view``."""

    keyspace: str
    rows: list[Pair]
    """The intact rows, without checksums. After a finding, they may repeat or be out of
    order."""
    findings: list[Finding]
    rows_total: int
    """The number of rows in all keyspaces, or 0 if that is not known."""


class _Walk:
    """Checks one keyspace's rows, chunk by chunk."""

    def __init__(self, keyspace: str) -> None:
        self.keyspace = keyspace
        self.position = b""
        """The key after the last intact row."""
        self.tally = EMPTY
        self.disorder = 0
        self.is_clean = True

    def read(
        self, view: CheckedView, rows: int
    ) -> tuple[RowBatch, list[Finding] | None]:
        """Check up to ``rows`` rows or about ``STEP_BYTES``, and return them.

        Also returns the keyspace's findings, or None if it has more rows.
        """
        name = self.keyspace
        # If the kernel finds fault with anything, the scan names the damage.
        with suppress(CorruptionError):
            quiet = _quiet_view(view.engine, view.ledger)
            scanned = read_in_place(quiet, name, self.position, None, rows, STEP_BYTES)
            if scanned:
                batch, resume = scanned
                self.tally = add_to_tally(self.tally, name, batch)
                self.position = resume or self.position
                return batch, None if resume else self.finish(view.ledger)
        try:
            return self._scan(view, rows)
        except CorruptionError as exc:
            return RowBatch.of([]), [self.unreadable(exc)]

    def _scan(
        self, view: CheckedView, rows: int
    ) -> tuple[RowBatch, list[Finding] | None]:
        checked: list[Pair] = []
        size = 0
        for pairs in view.engine.scan(
            self.keyspace, self.position, None, limit=rows, chunk=min(rows, _CHUNK)
        ):
            intact, found = self.check(view.engine, view.ledger, pairs)
            checked += view.ledger.unsealed(self.keyspace, intact)
            size += sum(map(len, chain.from_iterable(pairs)))
            if found or len(checked) >= rows or size >= STEP_BYTES:
                return RowBatch.of(checked), found or None
        return RowBatch.of(checked), self.finish(view.ledger)

    def check(
        self, engine: Snapshot, ledger: Ledger, pairs: list[Pair]
    ) -> tuple[list[Pair], list[Finding]]:
        """Return the intact rows of the next chunk, as stored, and the findings."""
        name, intact, found = self.keyspace, [], []
        for pair, looked_up in zip(pairs, _look_up(engine, name, pairs), strict=True):
            key, stored = pair
            if not ledger.is_intact(name, key, stored):
                found.append(row_finding(name, key, findings.BAD_CHECKSUM))
                continue
            if key < self.position:
                self.disorder += 1
                found.append(row_finding(name, key, findings.OUT_OF_ORDER))
            elif looked_up != stored:
                found.append(row_finding(name, key, findings.UNREACHABLE))
            self.position = key + b"\0"
            intact.append(pair)
        self.tally = self.tally.plus(ledger.stored_checksums(name, intact))
        self.is_clean = self.is_clean and not found
        return intact, found

    def finish(self, ledger: Ledger) -> list[Finding]:
        expected = ledger.tally(self.keyspace)
        if self.tally == expected:
            return []
        self.is_clean = False
        return [tally_finding(self.keyspace, self.tally, expected)]

    def unreadable(self, reason: object) -> Finding:
        self.is_clean = False
        problem = f"the rows from here on cannot be read: {reason}"
        return Finding(self.keyspace, problem, self.position[:-1])


def _quiet_view(engine: Snapshot, ledger: Ledger) -> CheckedView:
    """Return a view that neither reports damage nor audits small keyspaces."""
    return CheckedView(engine, ledger, lambda _: None, set(ROW_KEYSPACES))


def _look_up(engine: Snapshot, name: str, pairs: list[Pair]) -> list[bytes | None]:
    try:
        return engine.get_many(name, [key for key, _ in pairs])
    except CorruptionError:
        if len(pairs) == 1:
            return [None]
        return [_look_up(engine, name, [pair])[0] for pair in pairs]


class Scrub:
    """One pass over a store that is in use. It must be closed.

    No read view stays open between steps. Instead, writes to the part of a keyspace that
    was already read are added to the running tally.
    """

    def __init__(self, backend: CheckedBackend) -> None:
        self._backend = backend
        self._walks = [_Walk(name) for name in ROW_KEYSPACES]
        self.rows = 0
        self.bytes = 0
        """The amount of data verified so far."""
        self.rows_total = 0
        """The store's rows as of the last step, or 0 if that is not known."""
        backend.followers = [*backend.followers, self]

    @property
    def done(self) -> bool:
        return not self._walks

    def step(self, rows: int = 512) -> list[Finding]:
        """Verify up to ``rows`` rows or about ``STEP_BYTES``.

        This never waits: during a write or an installation it does nothing. Findings are
        also reported to the backend, and end the pass over their keyspace.

        Raises:
            StorageError: the backend failed for a reason other than damage.
        """
        backend = self._backend
        walks = self._walks  # ``close`` may replace the list, on another thread.
        if not walks or not backend.lock.acquire(blocking=False):
            return []
        try:
            found = [] if backend.replacing else self._step(walks, rows)
        finally:
            backend.lock.release()
        if found:
            backend.report(found[0].error())
        return found

    def _step(self, walks: list[_Walk], rows: int) -> list[Finding]:
        walk = walks[0]
        try:
            with self._backend.snapshot() as view:
                self.rows_total = view.ledger.rows_total
                batch, found = walk.read(view, rows)
            self.rows += len(batch)
            self.bytes += batch.size_bytes
        except CorruptionError as exc:
            found = [walk.unreadable(exc)]
        if found is not None:
            del walks[0]
        return found or []

    def on_write(self, keyspace: str, delta: Delta) -> None:
        """See ``Follower``."""
        if self._walks and (walk := self._walks[0]).keyspace == keyspace:
            was_read = walk.position.__gt__
            walk.tally = (EMPTY if delta.cleared else walk.tally).plus(
                list(compress(delta.added, map(was_read, delta.added_keys))),
                list(compress(delta.removed, map(was_read, delta.removed_keys))),
            )

    def close(self) -> None:
        """Stop following writes. Idempotent."""
        backend = self._backend
        backend.followers = [other for other in backend.followers if other is not self]
        self._walks = []


def verify_view(view: CheckedView) -> Iterator[tuple[str, RowBatch]]:
    """Check all rows of a read view; yield them in batches, each with its keyspace.

    Raises:
        CorruptionError: the first damage, which is also reported.
        StorageError: the backend failed.
    """
    for name in ROW_KEYSPACES:
        if not view.ledger.sealed:
            # This engine verifies its index whenever it uses it, so lookups add nothing.
            yield from zip(repeat(name), scan_batches(view, name))
            continue
        walk = _Walk(name)
        found = None
        while found is None:
            batch, found = walk.read(view, BATCH_ROWS)
            if found:
                raise damaged(view, found[0])
            yield name, batch


def check_view(
    snapshot: Snapshot, read: Callable[[Snapshot], Ledger] = read_ledger
) -> Iterator[Part]:
    """Check all rows of a read view in bounded steps. Damage is yielded, not raised.

    Raises:
        FormatError: ``read`` does not know the data's format.
        StorageError: the backend failed for a reason other than damage.
    """
    engine = snapshot.engine if isinstance(snapshot, CheckedView) else snapshot
    try:
        ledger, has_tallies = read(engine), True
    except CorruptionError as exc:
        yield Part(META, [], [Finding(META, f"{exc}")], 0)
        ledger, has_tallies = _guess_ledger(engine), False
    total = ledger.rows_total
    if ledger.parked_rows:
        engine, found = _hide_parked(engine, ledger, has_tallies)
        yield Part(PARKED, [], found, total)
    walks = {name: _Walk(name) for name in ROW_KEYSPACES}
    for name, walk in walks.items():
        for intact, found in _check_keyspace(engine, ledger, walk):
            yield Part(name, ledger.unsealed(name, intact), found, total)
        if has_tallies and (found := walk.finish(ledger)):
            yield Part(name, [], found, total)
    if has_tallies and not walks[CURRENT].is_clean:
        for found in _lost_keys(engine, ledger):
            yield Part(CURRENT, [], found, total)


def _hide_parked(
    engine: Snapshot, ledger: Ledger, has_count: bool
) -> tuple[Snapshot, list[Finding]]:
    """Return a view that shows parked rows as moved, and the damage in their marks."""
    if isinstance(engine, ParkedView):
        engine = engine.engine
    keys: set[bytes] = set()
    found: list[Finding] = []
    for marks, more in _check_keyspace(engine, ledger, _Walk(PARKED)):
        keys.update(key for key, _ in marks)
        found += more
    if has_count and len(keys) != ledger.parked_rows:
        problem = f"there are {len(keys)} intact marks instead of {ledger.parked_rows}"
        found.append(Finding(PARKED, problem))
    view = TolerantView(engine, ledger, keys)
    if found or not has_count:
        with suppress(CorruptionError):
            for pairs in _until_damage(partial(engine.scan, REPLACED, b"", None)):
                view.add_stubs(pairs)
    return view, found


def _check_keyspace(
    engine: Snapshot, ledger: Ledger, walk: _Walk
) -> Iterator[tuple[list[Pair], list[Finding]]]:
    """Scan forward; if the engine fails, also scan backward up to the damage."""
    name = walk.keyspace
    scan = partial(engine.scan, name, b"", None)
    try:
        for pairs in _until_damage(scan):
            yield walk.check(engine, ledger, pairs)
            if walk.disorder > DISORDER_MAX:
                raise CorruptionError(findings.OUT_OF_ORDER)
        return
    except CorruptionError as exc:
        yield [], [walk.unreadable(exc)]
    start, end = walk.position, None
    with suppress(CorruptionError):
        for pairs in _until_damage(partial(scan, reverse=True)):
            for pair in pairs:
                if ledger.is_intact(name, *pair):
                    if pair[0] < start or (end is not None and pair[0] >= end):
                        return
                    end = pair[0]
                walk.position = b""
                yield walk.check(engine, ledger, [pair])


def _until_damage(scan: Callable[..., Iterator[list[Pair]]]) -> Iterator[list[Pair]]:
    """Yield a scan's chunks. Before an error, also yield the failed chunk's start."""
    count = 0
    try:
        for pairs in _without_cycles(scan(chunk=_CHUNK)):
            count += len(pairs)
            yield pairs
    except CorruptionError:
        for index, pairs in enumerate(scan(limit=count + _CHUNK, chunk=1)):
            if index >= count:
                yield pairs
        raise


def _without_cycles(chunks: Iterator[list[Pair]]) -> Iterator[list[Pair]]:
    """End a scan that returns the same chunk twice (Brent's algorithm)."""
    remembered: list[Pair] = []
    for number, pairs in enumerate(chunks, 1):
        if pairs == remembered:
            raise CorruptionError("the same rows repeat")
        if number.bit_count() == 1:
            remembered = pairs
        yield pairs


def _guess_ledger(engine: Snapshot) -> Ledger:
    """Return a ledger without tallies for a store whose META row is lost."""
    # Otherwise deleted keys would pass for live ones.
    parked_rows = 0
    with suppress(CorruptionError):
        parked_rows = len(engine.scan_keys(PARKED, b"", None, 1))
    sealed = Ledger(sealed=True, parked_rows=parked_rows)
    for name in ROW_KEYSPACES:
        with suppress(CorruptionError):
            for pairs in engine.scan(name, b"", None, limit=_CHUNK):
                if any(sealed.is_intact(name, *pair) for pair in pairs):
                    return sealed
    return Ledger(sealed=False, parked_rows=parked_rows)


def _lost_keys(engine: Snapshot, ledger: Ledger) -> Iterator[list[Finding]]:
    """Name the puts in CHANGES whose rows cannot be read."""
    view = _quiet_view(engine, ledger)
    for intact, _ in _check_keyspace(engine, ledger, _Walk(CHANGES)):
        found = []
        for row_key, stored in intact:
            # Rows in data format 2 have no checksum, and may be malformed.
            with suppress(IndexError):
                change = decode_change(row_key, ledger.value(CHANGES, row_key, stored))
                try:
                    find_written_rows(view, [] if change.deleted else [change])
                except StorageError:
                    key, problem = change.key, "the value is lost"
                    found.append(Finding(CURRENT, problem, key, key, change.main))
        yield found
