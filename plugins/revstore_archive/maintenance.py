"""Proves that the writer's span restores, merges its segments, and deletes the rest.

It has its own thread, so nothing that it does can delay an upload.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from revstore.errors import ConfigError, StorageError
from revstore.interfaces.plugin_tools import get_logger, native
from revstore_archive import catalog
from revstore_archive.bases import BaseUploader
from revstore_archive.chain import Chain
from revstore_archive.merging import Merger
from revstore_archive.objects import DamagedObjectError
from revstore_archive.options import Options
from revstore_archive.retention import Retention, delete_unfinished
from revstore_archive.segment_files import single
from revstore_archive.times import now_us
from revstore_archive.writer_state import WriterState

LOG = get_logger(__name__)

WARNING_INTERVAL_S = 3600.0


class Maintenance:
    """Call ``step`` from one thread."""

    def __init__(
        self,
        options: Options,
        bases: BaseUploader,
        retention: Retention,
        current: Callable[[], WriterState | None],
    ) -> None:
        """``current`` returns the writer's state, while the member may upload."""
        self._options = options
        self._bases = bases
        self._retention = retention
        self._current = current
        self._writer_state: WriterState | None = None
        self._chain: Chain | None = None
        self._check_at = self._warned_at = -inf
        self._merged_to = -1
        """No merge is due before the head has moved from here."""
        self._is_new_chain = False
        self._swept: tuple[WriterState, int] | None = None
        self.damage_count = 0
        self.checked_us = 0

    def step(self) -> bool:
        """Do one piece of work; return whether there may be more."""
        if (state := self._current()) is None:
            return False
        # Abandoned parts go first, because they may take the room for the next base.
        if (attempt := (state, self._bases.abandoned)) != self._swept:
            self._swept = attempt
            archive, span, bases = self._options.archive, state.span, self._bases
            self._clean_up(
                lambda: delete_unfinished(archive, span, lambda: bases.uploading)
            )
        if (base := state.base) is None or base is state.broken_base:
            return False
        chain = self._chain
        try:
            if (
                chain is None
                or state is not self._writer_state
                or chain.base is not base
            ):
                self._chain = chain = Chain(self._options.archive, state.span, base)
                self._merger, self._is_new_chain = Merger(chain), True
                self._writer_state, self._check_at, self._merged_to = state, -inf, -1
            while state.sizes:
                number, size = state.sizes.popleft()
                chain.sizes[single(number).path] = size
            is_due = native.monotonic() >= self._check_at
            if is_due and not self._check(state, chain):
                return False
        except BaseException:
            state.unchecked_since_us = state.unchecked_since_us or now_us()
            raise
        if is_due:
            self._clean_up(lambda: self._tidy(chain))
        return self._merge(state, chain) or is_due

    def _check(self, state: WriterState, chain: Chain) -> bool:
        """Return whether the span restores; if not, ask for a new base."""
        while True:
            try:
                chain.check(state.tail.number)
                break
            except (ConfigError, DamagedObjectError) as exc:
                if not chain.reload():
                    self._on_damage(state, chain, exc)
                    return False
        if state.broken_base is not None:
            LOG.warn(
                "the archive restores again, from a new base backup", span=chain.span
            )
        self._check_at = native.monotonic() + self._options.check_interval_s
        self.checked_us = now_us()
        state.broken_base = state.unchecked_since_us = None
        return True

    def _on_damage(self, state: WriterState, chain: Chain, problem: Exception) -> None:
        since_us = state.unchecked_since_us or now_us()
        state.unchecked_since_us = min(since_us, chain.base.time_us)
        if catalog.is_overtaken(chain.archive, chain.span, state.tail.number + 1):
            state.is_overtaken = True
        else:
            self.damage_count += 1
            LOG.warn(
                "the archive cannot be restored; taking a new base backup",
                reason=f"{problem}",
            )
        state.broken_base = chain.base

    def _merge(self, state: WriterState, chain: Chain) -> bool:
        if (head := state.head) == self._merged_to:
            return False
        self._merged_to = head  # After a failure, too, wait for the next head.
        try:
            if not self._merger.merge(head):
                return False
        except (ConfigError, DamagedObjectError) as exc:
            if not chain.reload():
                self._on_damage(state, chain, exc)
            return False
        self._merged_to = -1
        self._clean_up(self._merger.delete_replaced)
        return True

    def _tidy(self, chain: Chain) -> None:
        if self._is_new_chain:
            self._is_new_chain = False
            self._merger.find_leftovers()
        self._retention.apply(chain.span, chain.base)
        self._merger.delete_replaced()

    def _clean_up(self, delete: Callable[[], None]) -> None:
        """Run a deletion. Credentials that may not delete are a usual precaution."""
        try:
            delete()
        except StorageError as exc:
            if (now := native.monotonic()) - self._warned_at >= WARNING_INTERVAL_S:
                self._warned_at = now
                LOG.warn(
                    "cannot delete unneeded objects, so the archive grows; backups "
                    "continue",
                    reason=f"{exc}",
                )
