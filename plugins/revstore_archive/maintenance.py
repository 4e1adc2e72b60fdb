"""Looks after what the leader has uploaded: checks it, merges it, and expires it.

The leader writes to a *span*: numbered *segments* of log entries, and *base backups* to
replay them on. The *chain* is the newest base and the segments after it, which is all
that a restore of the newest state needs. Each call of ``step`` does what is due:

1. Delete the parts of base backups whose upload was abandoned.
2. Check the chain (``chain.py``). If it is damaged, ask ``bases.py`` for a new base.
3. Delete what has expired (``retention.py``), but only after a passed check. If the
   newest base is damaged, an expired one may be all that can still be restored.
4. Merge small segments (``merging.py``).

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
from revstore_archive.headers import BaseHeader
from revstore_archive.merging import Merger
from revstore_archive.objects import DamagedObjectError
from revstore_archive.options import Options
from revstore_archive.retention import Retention, delete_unfinished
from revstore_archive.segment_files import single
from revstore_archive.times import now_us
from revstore_archive.writer_state import NO_HEAD, WriterState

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
        """The state for which ``_chain`` was made."""
        self._chain: Chain | None = None
        self._merger: Merger
        """Made together with ``_chain``."""
        self._check_at = -inf
        """The monotonic time at which the next check is due."""
        self._warned_at = -inf
        self._no_merge_at = NO_HEAD
        """``WriterState.head`` when the last merge failed or found no work.

        Only segments below that number are merged, so the next attempt waits until the
        uploader has advanced it. ``NO_HEAD`` if there is no need to wait.
        """
        self._is_new_chain = False
        """True until we have looked for files left behind by an interrupted merge."""
        self._parts_deleted_for: tuple[WriterState, int] | None = None
        """The writer's state and the count of failed base uploads, as they were when
        abandoned parts were last deleted.
        """
        self.damage_count = 0
        """The number of chains that were found damaged; the metrics count them as gaps."""
        self.checked_us = 0
        """The Unix time of the last check that passed, for the metrics."""

    def step(self) -> bool:
        """Do what is due; return whether there may be more."""
        if (state := self._current()) is None:
            return False
        # Delete these even while there is no base: on a full volume, the next base may
        # need their space.
        self._delete_abandoned_parts(state)
        if (base := state.base) is None or base is state.broken_base:
            return False  # Wait for a new base.
        try:
            chain = self._update_chain(state, base)
            is_check_due = native.monotonic() >= self._check_at
            if is_check_due and not self._check(state, chain):
                return False
        except BaseException:
            # The check could not run, say because the bucket is down. The archive is
            # then not known to be restorable, so the lag metric must start to grow.
            state.unchecked_since_us = state.unchecked_since_us or now_us()
            raise
        if is_check_due:
            self._clean_up(lambda: self._delete_unneeded(chain))
        return self._merge(state, chain) or is_check_due

    def _delete_abandoned_parts(self, state: WriterState) -> None:
        """Look for them once when uploading starts, and after each failed upload."""
        bases = self._bases
        if (occasion := (state, bases.abandoned)) == self._parts_deleted_for:
            return
        self._parts_deleted_for = occasion
        archive, span = self._options.archive, state.span
        self._clean_up(
            lambda: delete_unfinished(archive, span, lambda: bases.uploading)
        )

    def _update_chain(self, state: WriterState, base: BaseHeader) -> Chain:
        """Return the chain from ``base``. A new one is checked at once."""
        chain = self._chain
        if chain is None or state is not self._writer_state or chain.base is not base:
            self._chain = chain = Chain(self._options.archive, state.span, base)
            self._merger = Merger(chain)
            self._writer_state = state
            self._is_new_chain = True
            self._check_at = -inf
            self._no_merge_at = NO_HEAD
        # The merger needs the sizes of the segments that were uploaded meanwhile.
        while state.sizes:
            number, size = state.sizes.popleft()
            chain.sizes[single(number).path] = size
        return chain

    def _check(self, state: WriterState, chain: Chain) -> bool:
        """Return whether the chain is intact; if not, ask for a new base."""
        while True:
            try:
                chain.check(state.tail.number)
                break
            except (ConfigError, DamagedObjectError) as exc:
                # A ConfigError means that no key decrypts an object. That prevents a
                # restore just as damage does. But a missing segment may only have been
                # merged into a larger file by another leader. So list the merged files,
                # and check again if they have changed.
                if not chain.reload():
                    self._on_damage(state, chain, exc)
                    return False
        if state.broken_base is not None:  # The previous chain had failed its check.
            LOG.warn(
                "the archive restores again, from a new base backup", span=chain.span
            )
        self._check_at = native.monotonic() + self._options.check_interval_s
        self.checked_us = now_us()
        state.broken_base = state.unchecked_since_us = None
        return True

    def _on_damage(self, state: WriterState, chain: Chain, problem: Exception) -> None:
        """Mark the chain as broken, which makes ``BaseUploader`` replace it."""
        # Any change since the base may be lost, so the lag counts from there.
        since_us = state.unchecked_since_us or now_us()
        state.unchecked_since_us = min(since_us, chain.base.time_us)
        # A new leader may have continued the span, taken a newer base, and deleted ours
        # as expired. That is no damage, but this member must stop writing.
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
        """Try one merge; return whether another may be due."""
        if (head := state.head) == self._no_merge_at:
            return False
        # Set first, so that a failed merge is retried only once the head has moved.
        self._no_merge_at = head
        try:
            if not self._merger.merge(head):
                return False
        except (ConfigError, DamagedObjectError) as exc:
            if not chain.reload():
                self._on_damage(state, chain, exc)
            return False
        self._no_merge_at = NO_HEAD  # There may be more to merge below the same head.
        self._clean_up(self._merger.delete_replaced)
        return True

    def _delete_unneeded(self, chain: Chain) -> None:
        if self._is_new_chain:
            self._is_new_chain = False
            self._merger.find_leftovers()
        self._retention.apply(chain.span, chain.base)
        self._merger.delete_replaced()

    def _clean_up(self, delete: Callable[[], None]) -> None:
        """Run a deletion, and only warn if it fails.

        The credentials for a backup often lack the permission to delete, on purpose.
        """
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
