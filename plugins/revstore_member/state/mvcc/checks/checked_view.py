"""A read view that verifies what the engine returns (docs/design/checksums.md).

Invariants:

1. A row is returned only if it matches its checksum, and only in key order.
2. A key or range is reported empty only if a scan finds nothing, and the rows on both
   sides of it are intact and really are on both sides. That fails if a damaged key or
   index misled the search. For a key, the ``KeyFilter`` may confirm that instead.
3. A scan of a whole keyspace ends normally only if the rows add up to the tally. A small
   keyspace is compared with its tally before its first read.
4. Damage is passed to ``report`` before it is raised.
5. Kernels verify the rows that an engine lends. If they find fault with one, the read is
   repeated without them, which names the damage.
6. Background threads borrow trees, but no rows. Those are read with the GIL, so every
   page fault would stall the loop.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial, reduce
from itertools import chain, compress, filterfalse, repeat
from operator import iadd, is_, lt
from typing import TYPE_CHECKING, TypeVar

from google_crc32c import extend

from revstore.common.gil import is_background
from revstore.common.kernels import Kernel
from revstore.errors import CorruptionError, RevstoreError, StorageError
from revstore.interfaces.backend import Pair, Snapshot
from revstore_member.state.mvcc.checks import findings
from revstore_member.state.mvcc.checks.checksums import (
    CHECKSUM_BYTES,
    EMPTY,
    Ledger,
    Tally,
    unseal,
)
from revstore_member.state.mvcc.checks.findings import (
    Finding,
    row_finding,
    tally_finding,
)
from revstore_member.state.mvcc.checks.key_filter import KeyFilter
from revstore_member.state.mvcc.rows.meta_row import read_ledger
from revstore_member.state.mvcc.rows.parked import ParkedView
from revstore_member.state.mvcc.tables import CURRENT, META, PARKED

if TYPE_CHECKING:
    from revstore_member.state.mvcc.checks import checks_kernel


CHECKS: Kernel[checks_kernel.Code] = Kernel(
    "revstore_member.state.mvcc.checks", "checks"
)
AUDIT_ROWS_MAX = 5000
AUDIT_BYTES_MAX = 4 << 20
"""Limits of a small keyspace (invariant 3)."""
FILTER_ROWS_PER_MISS = 16
"""Adding this many rows to the filter costs about as much as a miss without it."""
FILTER_STEP_MISSES = 16
FILTER_STEP_ROWS = 4096
FILTER_STEP_BYTES = 256 << 10
"""The misses that start a step of filling the filter, and the step's limits. A write
waits for the step, which may have to read each of these pages from the disk."""
_LENT_BYTES_MAX = 1 << 20
_AUDIT_CHUNK = 64
_FILTER_CHUNK = 64
_VALUE = slice(None, -CHECKSUM_BYTES)

T = TypeVar("T")
Report = Callable[[CorruptionError], None]
Columns = tuple[list[bytes], list[bytes]]
"""The keys and the values of consecutive rows."""


def checked_view(snapshot: Snapshot) -> CheckedView:
    """Wrap an engine's read view; closing either one closes both.

    Raises:
        CorruptionError: the META row is damaged or lost.
        FormatError: the data is not in the current format.
        StorageError: the backend failed.
    """
    if isinstance(snapshot, CheckedView):
        return snapshot
    return CheckedView(snapshot, read_ledger(snapshot), lambda _: None, set())


def damaged(snapshot: Snapshot, finding: Finding) -> CorruptionError:
    """Report that a view's rows contradict each other; return the error to raise."""
    error = finding.error()
    if isinstance(snapshot, CheckedView):
        snapshot.report(error)
    return error


def handle_error(exc: Exception, report: Report) -> None:
    """Report damage, and raise StorageError for an engine's own exception.

    Callers could otherwise mistake that for a bug that every member has.
    """
    if isinstance(exc, CorruptionError):
        report(exc)
    elif not isinstance(exc, RevstoreError | MemoryError):
        raise StorageError(f"the backend failed: {exc!r}") from exc


def _overrides(engine: Snapshot, method: str) -> bool:
    # Ask the class, so that a wrapper's ``__getattr__`` cannot lend the rows below it.
    default = getattr(Snapshot, method)
    return getattr(type(engine), method, default) is not default


def _parked_view(engine: Snapshot, ledger: Ledger, report: Report) -> ParkedView:
    if isinstance(engine, ParkedView):
        return engine
    # PARKED needs no tally of its own: a lost mark adds a row to CURRENT.
    marks = CheckedView(engine, Ledger(sealed=ledger.sealed), report, {PARKED})
    return ParkedView(engine, marks, ledger.suffix_bytes)


class CheckedView(Snapshot):
    """See the invariants above. Every read may raise CorruptionError."""

    def __init__(
        self,
        engine: Snapshot,
        ledger: Ledger,
        report: Report,
        audited: set[str],
        key_filter: KeyFilter | None = None,
    ) -> None:
        """``audited`` names the keyspaces that an earlier view has already read.

        ``key_filter`` must be older than the engine's view.
        """
        self.parked: ParkedView | None = None
        """The same as ``engine`` if there are parked rows, which that then hides."""
        if ledger.parked_rows:
            engine = self.parked = _parked_view(engine, ledger, report)
            key_filter = None  # A step of filling it might pass over all of them.
        self.engine = engine
        self.ledger = ledger
        self.report = report
        self._audited = audited
        self._get = engine.get
        self.may_lend = _overrides(engine, "lend_rows")
        self.has_trees = ledger.sealed and _overrides(engine, "lend_trees")
        """True if ``read_trees`` may succeed."""
        self._sealed = ledger.sealed
        self._seeds: dict[str, int] = {}
        """The results of ``_seed``."""
        self._key_filter = key_filter
        self._gaps: dict[str, list[tuple[bytes, bytes | None]]] = {}
        """By keyspace, the last two gaps that were verified: a scan needs two."""

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Snapshot.get``."""
        try:
            stored = self._get(keyspace, key)
            # This is the store's hottest path, so ``_value`` is partly inlined.
            seed = self._seeds.get(keyspace)
            if seed and stored and extend(seed, key + stored) == seed:
                return stored[_VALUE]
            if not self._sealed:
                return stored
            if stored is not None:
                return self._value(keyspace, key, stored)
            known = self._key_filter
            if not (seed and known and keyspace == CURRENT and known.excludes(key)):
                self._check_misses(keyspace, [key])
            return None
        except Exception as exc:
            handle_error(exc, self.report)
            raise

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot.get_many``.

        Kernel: ``checks_kernel.look_up`` (tests/system/kernels/compare_walk.py).
        """
        code = CHECKS.code
        lent = code and self.read_lent(keyspace, list(keys), None, 1, code.look_up)
        try:
            if lent:
                rows, misses = lent
                if misses and self._sealed:
                    self._confirm_misses(keyspace, misses)
                return rows
            rows = self.engine.get_many(keyspace, keys)
            if not self._sealed:
                return rows
            seed = self._seed(keyspace)
            if None in rows:
                misses = list(compress(keys, map(is_, rows, repeat(None))))
                self._confirm_misses(keyspace, misses)
            return [
                None
                if stored is None
                else stored[_VALUE]
                if stored and seed and extend(seed, key + stored) == seed
                else self._value(keyspace, key, stored)
                for key, stored in zip(keys, rows, strict=True)
            ]
        except Exception as exc:
            handle_error(exc, self.report)
            raise

    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        """See ``Snapshot.scan``."""
        if self._sealed or reverse or not limit:
            for keys, values in self._scan(keyspace, lo, hi, reverse, limit, chunk):
                yield list(zip(keys, values, strict=True))
            return
        # The engine has verified these rows, so only their order remains to be checked.
        try:
            for pairs in self.engine.scan(keyspace, lo, hi, limit=limit, chunk=chunk):
                checked = pairs
                if (
                    CHECKS.code is None
                    or CHECKS.code.check_order(pairs, lo, hi) is not None
                ):
                    columns = self._split(keyspace, pairs, lo, hi, reverse)
                    checked = list(zip(*columns, strict=True))
                lo = checked[-1][0] + b"\0"
                yield checked
        except Exception as exc:
            handle_error(exc, self.report)
            raise

    def scan_values(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[tuple[bytes, list[bytes]]]:
        """See ``Snapshot.scan_values``."""
        for keys, values in self._scan(keyspace, lo, hi, False, limit, chunk):
            yield keys[-1], values

    def scan_range(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int, chunk: int
    ) -> Iterator[Columns]:
        """Like a forward ``scan``, without a tuple for each row."""
        return self._scan(keyspace, lo, hi, False, limit, chunk)

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        """See ``Snapshot.count_some``.

        Only the rows at both ends are verified: a damaged key between them is either
        out of order or does not change the count.

        Kernel: ``checks_kernel.count`` (tests/system/kernels/compare_ranges.py).
        """
        end = self.cut(lo, hi) if keyspace == CURRENT else hi
        count, resume = self._count_some(keyspace, lo, end, limit)
        return count, end if resume is None and end != hi else resume

    def cut(self, lo: bytes, hi: bytes | None) -> bytes | None:
        """See ``ParkedView.cut``."""
        return hi if self.parked is None else self.parked.cut(lo, hi)

    def _count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        # No key sorts between the empty key and a single zero byte.
        is_whole = lo <= b"\0" and hi is None
        if (code := CHECKS.code) and self._sealed and not is_whole:
            counted = self.read_lent(keyspace, [lo], hi, limit + 1, code.count)
            if counted:
                return counted
        try:
            if not self._sealed:
                return self.engine.count_some(keyspace, lo, hi, limit)
            if self._seed(keyspace) and is_whole:
                skipped = bool(lo) and self.get(keyspace, b"") is not None
                return self.ledger.tally(keyspace).rows - skipped, None
            keys = self.engine.scan_keys(keyspace, lo, hi, limit)
            if keys:
                _check_order(keyspace, keys, lo, hi)
                self._check_gap(keyspace, lo, keys[0])
                lo = keys[-1] + b"\0"
            is_full = len(keys) >= limit
            self._check_gap(keyspace, lo, lo if is_full else hi)
            return len(keys), lo if is_full else None
        except Exception as exc:
            handle_error(exc, self.report)
            raise

    def read_lent(
        self,
        keyspace: str,
        starts: list[bytes],
        hi: bytes | None,
        limit: int,
        kernel: Callable[..., T | str],
    ) -> T | None:
        """Return the result of a kernel that verifies lent rows, or None (invariant 5).

        It gets the seed, the arguments of ``Snapshot.lend_rows`` and the lent rows.
        """
        if not self.may_lend or b"" in starts or is_background():
            return None
        try:
            seed = self._seeds.get(keyspace) or self._seed(keyspace)
            if self._sealed and not seed:
                return None
            use = partial(kernel, seed, starts, hi, limit)
            result = self.engine.lend_rows(keyspace, starts, hi, limit, use)
        except Exception as exc:
            handle_error(exc, self.report)
            raise
        if isinstance(result, str):
            CHECKS.decline(result)
            return None
        return result

    def read_trees(
        self, keyspaces: Sequence[str], kernel: Kernel, read: Callable[..., T | str]
    ) -> T | None:
        """Return the result of a kernel that reads without the GIL, or None (invariant 5).

        ``read`` gets the keyspaces' seeds, the file and the trees of ``trees.pxd``.
        """
        if not self.has_trees:
            return None
        try:
            seeds = [self._seed(keyspace) for keyspace in keyspaces]
            if not all(seeds):
                return None
            use = partial(read, seeds)
            return kernel.accept(self.engine.lend_trees(keyspaces, use))
        except Exception as exc:
            handle_error(exc, self.report)
            raise

    def allow_cutoff(self) -> None:
        """See ``Snapshot.allow_cutoff``."""
        self.engine.allow_cutoff()

    def close(self) -> None:
        """See ``Snapshot.close``."""
        self.engine.close()

    def _seed(self, keyspace: str) -> int:
        """See ``Ledger.seed``. The first call audits the keyspace (invariant 3)."""
        seed = self._seeds.get(keyspace)
        if seed is None:
            seed = self.ledger.seed(keyspace)
            if seed and keyspace not in self._audited:
                self._audit(keyspace)
                self._audited.add(keyspace)
            self._seeds[keyspace] = seed
        return seed

    def _audit(self, keyspace: str) -> None:
        """Compare a small keyspace with its tally.

        The checksums are added up as stored, so a damaged value fails only its own key.
        """
        expected = self.ledger.tally(keyspace)
        found = EMPTY
        size = 0
        if expected.rows > AUDIT_ROWS_MAX:
            return
        if keyspace == CURRENT and self.cut(b"", None) is not None:
            return  # It is small only without its parked rows.
        limit = expected.rows + 1
        for pairs in self.engine.scan(
            keyspace, b"", None, limit=limit, chunk=_AUDIT_CHUNK
        ):
            found = found.plus(self.ledger.stored_checksums(keyspace, pairs))
            size += sum(map(len, chain.from_iterable(pairs)))
            if size > AUDIT_BYTES_MAX:
                return
        if found != expected:
            raise tally_finding(keyspace, found, expected).error()

    def _value(self, keyspace: str, key: bytes, stored: bytes) -> bytes:
        """Verify a row, and return its value."""
        if keyspace not in self._seeds:
            self._seed(keyspace)
        if keyspace == META:
            return stored  # See ``decode_state``.
        if not self.ledger.is_intact(keyspace, key, stored):
            raise row_finding(keyspace, key, findings.BAD_CHECKSUM).error()
        return self.ledger.value(keyspace, key, stored)

    def _confirm_misses(self, keyspace: str, keys: list[bytes]) -> None:
        """Verify that keys are absent, with the filter if possible."""
        if self._key_filter and keyspace == CURRENT:
            keys = list(filterfalse(self._key_filter.excludes, keys))
        self._check_misses(keyspace, keys)

    def _check_misses(self, keyspace: str, keys: list[bytes]) -> None:
        """Verify that keys are absent, without the filter (invariant 2)."""
        self._seed(keyspace)
        if keyspace == META:
            return  # See ``read_ledger``.
        for key in keys:
            self._check_gap(keyspace, key, end := key + b"\0")
            if self.engine.scan_keys(keyspace, key, end, 1):
                raise row_finding(keyspace, key, findings.UNREACHABLE).error()
        known = self._key_filter
        if known and known.unconfirmed >= FILTER_STEP_MISSES:
            # Damage elsewhere is reported, but does not concern these keys.
            with suppress(CorruptionError):
                self._fill(known)

    def _fill(self, known: KeyFilter) -> None:
        """Add the next keys to the filter."""
        limit = min(known.unconfirmed * FILTER_ROWS_PER_MISS + 1, FILTER_STEP_ROWS)
        known.unconfirmed = rows = size = 0
        if (start := known.end) is None:
            return
        stored_keys = self.ledger.tally(CURRENT).rows
        known.add((), stored_keys)
        for keys, values in self._scan(
            CURRENT, start, None, False, limit, _FILTER_CHUNK
        ):
            known.add(keys, stored_keys)
            known.end = keys[-1] + b"\0"
            rows += len(keys)
            size += sum(map(len, values))
            if rows == limit or size >= FILTER_STEP_BYTES:
                return
        known.end = None

    def _scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        reverse: bool,
        limit: int,
        chunk: int,
    ) -> Iterator[Columns]:
        """Return an iterator over each chunk's keys and values."""
        # Only a whole keyspace can be compared with its tally, and META has none.
        is_whole = not lo and hi is None and not limit and keyspace != META
        found = EMPTY if is_whole else None
        if CHECKS.code is not None and self.may_lend and not reverse:
            return self._scan_lent(keyspace, lo, hi, limit, chunk, found)
        return self._scan_engine(keyspace, lo, hi, reverse, limit, chunk, found)

    def _scan_lent(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        limit: int,
        chunk: int,
        found: Tally | None,
    ) -> Iterator[Columns]:
        """Scan rows where they lie; after a decline, ``_scan_engine`` takes over."""
        # No engine lends the empty key. If it was lost, the tally shows that.
        if found is not None and self._sealed and self.get(keyspace, b"") is None:
            lo = b"\0"
        while (code := CHECKS.code) and (hi is None or lo < hi):
            wanted = min(limit or chunk, chunk)
            read = partial(code.scan, _LENT_BYTES_MAX)
            # One more row tells where to resume.
            lent = self.read_lent(keyspace, [lo], hi, wanted + 1, read)
            if lent is None:
                break
            keys, values, resume, checksum_sum = lent
            if keys:
                yield keys, values
            if found is not None:
                found = Tally(found.rows + len(keys), found.checksum_sum + checksum_sum)
                expected = self.ledger.tally(keyspace)
                if resume is None and found != expected:
                    raise damaged(self, tally_finding(keyspace, found, expected))
            if resume is None or len(keys) == limit:
                return
            lo = resume
            if limit:
                limit -= len(keys)
        yield from self._scan_engine(keyspace, lo, hi, False, limit, chunk, found)

    def _scan_engine(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        reverse: bool,
        limit: int,
        chunk: int,
        found: Tally | None,
    ) -> Iterator[Columns]:
        """Verify the chunks of the engine's scan. [lo, hi) is what remains to be read.

        In a scan of the whole keyspace, ``found`` adds up the rows so far (invariant 3).

        Kernel: ``checks_kernel.scan`` (tests/system/kernels/compare_walk.py).
        """
        ledger = self.ledger
        count = 0
        try:
            for pairs in self.engine.scan(
                keyspace, lo, hi, reverse=reverse, limit=limit, chunk=chunk
            ):
                keys, values = self._split(keyspace, pairs, lo, hi, reverse)
                # A misled search starts too late, and skips rows (invariant 2).
                if not count and reverse:
                    self._check_gap(keyspace, keys[0] + b"\0", hi)
                elif not count and keys[0] != lo:
                    self._check_gap(keyspace, lo, keys[0])
                if reverse:
                    hi = keys[-1]
                else:
                    lo = keys[-1] + b"\0"
                count += len(keys)
                if found is not None:
                    found = found.plus(ledger.stored_checksums(keyspace, pairs))
                yield keys, values
            # Unless the limit ended the scan, damage may have ended it early.
            if not limit or count < limit:
                self._seed(keyspace)
                self._check_gap(keyspace, lo, hi)
            if found is not None and found != ledger.tally(keyspace):
                raise tally_finding(keyspace, found, ledger.tally(keyspace)).error()
        except Exception as exc:
            handle_error(exc, self.report)
            raise

    def _split(
        self,
        keyspace: str,
        pairs: list[Pair],
        lo: bytes,
        hi: bytes | None,
        reverse: bool,
    ) -> tuple[list[bytes], list[bytes]]:
        """Verify a chunk's checksums and order; return its keys and its values.

        Kernel: ``checks_kernel.split`` (tests/system/kernels/compare_ranges.py).
        """
        seed = self._seed(keyspace)
        if CHECKS.code is not None and not reverse and (seed or not self._sealed):
            columns = CHECKS.code.split(pairs, seed, lo, hi)
            if not isinstance(columns, str):
                return columns
            CHECKS.decline(columns)
        flat: list[bytes] = reduce(iadd, pairs, [])
        keys = flat[::2]
        values = flat[1::2]
        # A zeroed row can have neither key nor value, and would not affect the CRC.
        if seed and values[0] and extend(seed, b"".join(flat)) == seed:
            values = list(map(unseal, values))
        elif self._sealed:
            values = [self._value(keyspace, *pair) for pair in pairs]
        _check_order(keyspace, keys[::-1] if reverse else keys, lo, hi)
        return keys, values

    def _check_gap(self, keyspace: str, lo: bytes, hi: bytes | None) -> None:
        """Verify that there is no row with lo <= key < hi (invariant 2)."""
        if not self._sealed:
            return
        gaps = self._gaps.get(keyspace, [])
        for start, end in gaps:
            if start <= lo and (end is None or (hi is not None and hi <= end)):
                return
        if hi is not None and hi < lo:
            return
        before, after = self.engine.get_neighbors(keyspace, lo)
        seed = self._seeds.get(keyspace)
        if not (
            seed
            and before
            and after
            and before[1]
            and extend(seed, b"".join(before + after)) == seed
        ):
            for pair in filter(None, (before, after)):
                self._value(keyspace, *pair)
        if before is not None and before[0] >= lo:
            raise row_finding(keyspace, before[0], findings.UNREACHABLE).error()
        if (
            after is not None
            and (hi is None or after[0] < hi)
            and not self._is_parked(keyspace, after[0])
        ):
            raise row_finding(keyspace, after[0], findings.UNREACHABLE).error()
        start = b"" if before is None else before[0] + b"\0"
        self._gaps[keyspace] = [(start, None if after is None else after[0]), *gaps[:1]]

    def _is_parked(self, keyspace: str, key: bytes) -> bool:
        parked = self.parked
        return keyspace == CURRENT and parked is not None and parked.is_parked(key)


def _check_order(keyspace: str, keys: list[bytes], lo: bytes, hi: bytes | None) -> None:
    """Verify that keys ascend within [lo, hi), which also bounds every scan.

    Kernel: ``checks_kernel.check_order`` (tests/system/kernels/compare_ranges.py).
    """
    if keys[0] < lo:
        key = keys[0]
    elif hi is not None and keys[-1] >= hi:
        key = keys[-1]
    elif all(map(lt, keys, keys[1:])):
        return
    else:
        key = keys[list(map(lt, keys, keys[1:])).index(False) + 1]
    raise row_finding(keyspace, key, findings.OUT_OF_ORDER).error()
