"""Defragments the backend while the member serves."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps, advance
from revstore.errors import ApiError, StorageError
from revstore_member.replica.member_state import Lifecycle
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.space.quota import Space
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CHANGES
from revstore_member.state.requests import OnFinished

LOG = logs.get(__name__)


class Defragmentation:
    """Runs one defragmentation at a time, for all who have asked for it."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        shell: Shell,
        store: Store,
        space: Space,
        lifecycle: Lifecycle,
        flusher: Flusher,
        fail: Callable[[Exception], None],
    ) -> None:
        self._settings = settings
        self._shell = shell
        self._store = store
        self._space = space
        self._lifecycle = lifecycle
        self._flusher = flusher
        self._fail = fail
        self._reclaimed = 0
        """The number of versions that had been compacted at the last merge."""
        self._is_running = False
        self._waiting: list[OnFinished] = []

    def reclaim(self, removed: int, done: OnFinished) -> None:
        """Call ``done`` once the size reflects the ``removed`` versions so far."""

        def on_flushed(error: ApiError | None) -> None:
            if error is not None:
                done(error)
                return
            self._space.measure()
            if self._should_merge(removed - self._reclaimed):
                self._shell.schedule(merge)
            else:
                done(None)

        def merge(_: ApiError | None = None) -> None:
            if self.is_running:
                self.defragment(merge)  # That one may have passed our rows already.
            else:
                self.defragment(on_merged)

        def on_merged(error: ApiError | None) -> None:
            if error is None:
                self._reclaimed = removed
            else:
                LOG.warn("compacted rows still take up space", error=error.message)
            done(None)  # The compaction itself has succeeded.

        self._flusher.when_flushed(on_flushed)

    def _should_merge(self, versions: int) -> bool:
        """Return whether to defragment, so that deleted versions stop counting.

        That rewrites all data, so the space must be needed, or be a third of it.
        """
        backend = self._store.backend
        if not backend.capabilities.defers_deletes:
            return False
        if 0 < self._settings.quota_bytes < 2 * self._space.flushed_bytes:
            return True
        with backend.snapshot() as view:
            return 2 * versions > view.ledger.tally(CHANGES).rows

    @property
    def is_running(self) -> bool:
        return self._is_running

    def defragment(self, done: OnFinished) -> None:
        """Flush, then defragment in steps, so that more flushes can run in between."""
        self._waiting.append(done)
        if not self._is_running:
            self._is_running = True
            self._flusher.when_flushed(self._on_flushed)

    def withdraw(self, done: OnFinished) -> None:
        """Never call ``done``. If it was the last one, the work ends after its step."""
        if done in self._waiting:
            self._waiting.remove(done)

    def _on_flushed(self, error: ApiError | None) -> None:
        if error is not None:
            self._finish(error)
            return

        def compact() -> Steps[None]:
            yield from self._store.backend.compact()

        steps = compact()
        step = partial(advance, steps)

        def on_step(result: bool | Exception) -> None:
            if isinstance(result, Exception):
                text = f"revstore: {result}"
                self._finish(ApiError(errors.Code.UNAVAILABLE, text))
            elif self._lifecycle.stopped or self._lifecycle.installing:
                self._finish(errors.STOPPED)
            elif not result:
                self._on_defragmented()
            elif self._waiting:
                self._shell.run_in_thread(step, on_step)
            else:
                self._shell.run_in_thread(steps.close, on_abandoned)

        def on_abandoned(_: object) -> None:
            if self._waiting:  # Another caller has come meanwhile.
                self._flusher.when_flushed(self._on_flushed)
            else:
                self._finish(None)

        self._shell.run_in_thread(step, on_step)

    def _on_defragmented(self) -> None:
        try:
            # The backend keeps its old files as long as a read view uses them.
            self._store.renew_snapshot()
            self._space.measure()
        except StorageError as exc:
            self._fail(exc)
        self._finish(errors.STOPPED if self._lifecycle.stopped else None)

    def _finish(self, error: ApiError | None) -> None:
        self._is_running = False
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done(error)
