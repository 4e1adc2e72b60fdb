"""The LMDB backend: one environment, with two databases per keyspace.

Invariants:

1. Data is never written with ``sync=False``. LMDB would reuse pages that the last
   durable meta page still refers to, and a power failure could then destroy both
   versions of the tree. The environment is opened with ``metasync=False``: a commit
   syncs the data pages, then writes the meta page, so the disk always contains a
   complete, possibly older commit (ORDERED). SYNC adds a sync of the meta page.
2. A write transaction begins and ends within one call, on one thread.
3. A failed write is not retried; it poisons the backend (B-11). A full map is not a
   failure: nothing was written, so the map is enlarged and the batch is retried.
4. No other process has the directory open (``DirectoryLock``), so while ``views.lock``
   is held and no write is running, the data cannot change.
5. Opening and reading never convert a store of layout 1; see ``prepare_writes``.
"""

from __future__ import annotations

import mmap
import shutil
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import count
from math import inf
from pathlib import Path

import lmdb

from revstore.errors import (
    CorruptionError,
    PoisonedError,
    StorageError,
)
from revstore.interfaces.backend import (
    Backend,
    BackendStats,
    Durability,
    Snapshot,
    SortedRows,
    WriteBatch,
)
from revstore.interfaces.backend_tools import (
    FORKED,
    DirectoryLock,
    check_batch,
    guard_forks,
    make_immortal,
    survey,
)
from revstore.interfaces.plugin_tools import (
    advance,
    check_room_for_copy,
    get_logger,
    native,
    overwrite_in_place,
)
from revstore_lmdb.batch_size import rows_per_batch
from revstore_lmdb.declarations import CAPABILITIES, LmdbOptions
from revstore_lmdb.defragment import MapGrewError, Rewrite
from revstore_lmdb.directory import (
    DATA_FILE,
    LOCK_FILE,
    check_format,
    describe_failure,
    finish_creation,
    sync_path,
    update_format,
)
from revstore_lmdb.environment import (
    MAP_BYTES_MIN,
    OldFile,
    is_damage,
    is_unexplained,
    open_databases,
    open_environment,
    read_padding,
    storage_error,
    unmap,
)
from revstore_lmdb.free_pages import Engine, Passes
from revstore_lmdb.guard import Guard
from revstore_lmdb.long_keys import FIRST_LAYER, NEXT_ID_ROW, SPACER_ROW, Keyspace
from revstore_lmdb.old_layout import FAILED_SPLIT, REWRITE_FILES
from revstore_lmdb.page_map import PageMap, map_pages
from revstore_lmdb.pages import IS_SUPPORTED
from revstore_lmdb.snapshot import LmdbSnapshot
from revstore_lmdb.views import Views
from revstore_lmdb.writes import commit, try_append

LOG = get_logger(__name__)

COPY_PREFIX = "copy-"
"""Directory prefix for the copies that back old read views after the map grows."""
CLOSE_WAIT_S = 10.0
"""How long ``close`` waits for a read before it leaves the rest to another thread."""
RELEASE_BYTES = 256 << 10
LARGE_BATCH_ROWS = 1000
"""Batches that change at least this many rows trigger ``_release_pages``."""
FILE_QUOTAS_MAX = 1.5
"""File size at which stalled read views are closed, as a multiple of the quota or of
the pages in use, whichever is more. The quota counts data, so the pages can exceed it."""
SMALL_FILE_BYTES = 16 << 20
"""A smaller file keeps its readahead without a look at the memory."""
CLOSED = "the lmdb backend is closed"
STALLED = (
    "the read took so long that the database file outgrew its quota; read faster, or "
    "raise --quota-backend-bytes"
)
UNCONVERTED = (
    "the database keeps its old layout, in which a rare write can fail or crash LMDB; "
    "make room for a copy of it, then restart or defragment"
)


class LmdbBackend(Backend):
    """An open LMDB environment."""

    capabilities = CAPABILITIES

    def __init__(
        self, directory: Path, keyspaces: Sequence[str], options: LmdbOptions
    ) -> None:
        self._directory = directory
        self._names = tuple(keyspaces)
        self._options = options
        self._closed_reason = ""
        self._poison_reason = ""
        self._quota_bytes = 0
        self._has_conversion_failed = False
        self._is_prepared = False
        self._whole_reads = 0
        self._copy_numbers = count(1)
        self._rewrite: Rewrite | None = None
        self._spacer_released_id = 0
        """Views from this commit on do not hold the pages of the deleted spacer."""
        engine = Engine(
            self.stats, self._set_spacer, self._spare_view, self._is_spacer_held
        )
        self._passes = Passes(directory, engine)
        self.views = Views()
        self._write_lock = native.RLock()
        self._lock = DirectoryLock(directory / LOCK_FILE)
        try:
            overwrite_in_place(directory)
            for stale in directory.glob(COPY_PREFIX + "*"):
                shutil.rmtree(stale, ignore_errors=True)
            check_format(directory, options.engine)
            self.guard = Guard(directory, options.engine)
            self._map_bytes = max(options.map_bytes, MAP_BYTES_MIN)
            self._env = self._open_environment()
            try:
                self._open_keyspaces()
                # LMDB does not sync the directory, so a power failure could otherwise
                # lose the new file's directory entry.
                sync_path(directory)
                finish_creation(directory, options.engine)
                self.guard.attach(self._env.stat()["psize"])
            except BaseException:
                self._env.close()
                raise
        except BaseException:
            self._lock.release()
            raise
        guard_forks(self)

    # -- opening ---------------------------------------------------------------------

    def _open_environment(self) -> lmdb.Environment:
        try:
            env = open_environment(
                self._directory, self._map_bytes, self._options, self._names
            )
        except lmdb.Error as exc:
            raise storage_error(self._directory, "cannot be opened", exc) from exc
        self._map_bytes = env.info()["map_size"]
        return env

    def _open_keyspaces(self) -> None:
        while True:
            try:
                self._is_padded = bool(read_padding(self._env))
                if self._is_padded:
                    # The format file may name layout 1, if a crash came between
                    # its creation and that of the data file.
                    update_format(self._directory, self._options.engine)
                self._spaces = open_databases(self._env, self._names)
                self._pages = self._map_pages(self._env, self._directory)
                return
            except lmdb.MapFullError:
                self._env.set_mapsize(self._double_map_size())
            except lmdb.Error as exc:
                raise storage_error(self._directory, "cannot be opened", exc) from exc

    def _map_pages(self, env: lmdb.Environment, directory: Path) -> PageMap | None:
        if not IS_SUPPORTED or not self._names:
            return None
        return map_pages(env, directory / DATA_FILE, self._options.engine)

    def _choose_readahead(self) -> None:
        """Fit the readahead to the file's size."""
        size = self.guard.size_bytes
        if size < SMALL_FILE_BYTES or self._options.readahead is not None:
            return
        with self.views.lock:
            if self._pages is not None and not self._closed_reason:
                is_needed = self._whole_reads > 0
                self._pages.choose_readahead(self.guard.path, size, is_needed)

    @contextmanager
    def _reading_whole_file(self) -> Iterator[None]:
        """Allow readahead during a pass over the file that cannot request its pages."""
        with self.views.lock:
            self._whole_reads += 1
        try:
            self._choose_readahead()
            yield
        finally:
            with self.views.lock:
                self._whole_reads -= 1
            self._choose_readahead()

    # -- writing ---------------------------------------------------------------------

    def prepare_writes(self) -> None:
        """See ``Backend.prepare_writes``; converts a store of layout 1."""
        with self._write_lock:
            self._check_usable()
            if not self._is_prepared:
                self._is_prepared = True
                self._release_pages_if_short()
            if self._is_padded or self._has_conversion_failed or self._rewrite:
                return
            path = f"{self._directory}"
            LOG.info("converting the database to a new layout", path=path)
            try:
                for _ in self.compact():
                    pass
            except CorruptionError as exc:
                raise self._poisoned("a write", exc) from exc
            except StorageError as exc:
                self._check_usable()
                # A store that fills half its disk must still open.
                self._has_conversion_failed = True
                LOG.warn(UNCONVERTED, reason=f"{exc}")
            else:
                LOG.info("converted the database", path=path)

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        """See ``Backend.write``."""
        with self._write_lock:
            self._check_usable()
            check_batch(batch, durability, self._spaces, self.capabilities)
            self.prepare_writes()
            changes = batch.keyspaces.values()
            rows = sum(len(part.read_puts()) + len(part.deletes) for part in changes)
            size_bytes = sum(survey(part.read_puts()).size_bytes for part in changes)
            with self._writing(size_bytes, durability):
                duration_s = self._commit(batch)
                self._check_replaced_pages()
                if self._rewrite is not None:
                    self._rewrite.record(batch)
                if self._pages is not None:
                    self.guard.remember()  # Passes read the statistics.
                    # A large value takes time for each of its pages, on any disk.
                    work = rows + size_bytes // mmap.PAGESIZE
                    self._passes.after_commit(
                        self._pages, self._quota_bytes, work, duration_s
                    )
                if rows >= LARGE_BATCH_ROWS and not self._passes.is_active:
                    self._release_pages()

    def write_sorted(self, parts: Sequence[SortedRows], durability: Durability) -> None:
        """See ``Backend.write_sorted``."""
        with self._write_lock:
            self.prepare_writes()
            # A rewrite has to record the batch.
            if self._rewrite is None:
                with self._writing(sum(part.size_bytes for part in parts), durability):
                    if try_append(self._env, self._spaces, parts):
                        self._check_replaced_pages()
                        return
            super().write_sorted(parts, durability)

    @contextmanager
    def _writing(self, size_bytes: int, durability: Durability) -> Iterator[None]:
        """Prepare and complete a commit that puts rows of this size."""
        try:
            self.guard.check()
            self.views.collect()
            self._close_stalled_views(size_bytes)
            self._choose_readahead()
            if self._pages is not None:
                self._passes.before_commit(self._pages, self._quota_bytes)
            yield
            self.guard.remember()
            if durability >= Durability.SYNC:
                self._env.sync(True)
        except (lmdb.Error, OSError, CorruptionError) as exc:
            raise self._poisoned("a write", exc) from exc

    def set_quota(self, size_bytes: int) -> None:
        """See ``Backend.set_quota``."""
        self._quota_bytes = size_bytes

    def _close_stalled_views(self, added_bytes: int) -> None:
        """Close old read views that would make the file outgrow the quota.

        LMDB cannot reuse any page that was freed after its oldest reader started.
        """
        size = self.guard.size_bytes
        stalled = [
            view
            for view in self.views.current()
            if view.may_be_cut_off and view.file_bytes < size
        ]
        if not stalled or not self._quota_bytes:
            return
        full_bytes = max(self._quota_bytes, self.stats().size_in_use_bytes)
        if size + added_bytes > full_bytes * FILE_QUOTAS_MAX:
            for view in stalled:
                view.end(STALLED)

    def _commit(self, batch: WriteBatch) -> float:
        """Commit a batch, and return the seconds that the disk took for it."""
        while True:
            with suppress(lmdb.MapFullError):  # Nothing was written then.
                return commit(self._env, self._spaces, batch.keyspaces)
            self._grow()

    def _check_replaced_pages(self) -> None:
        """Fail if the last commit copied a damaged page, and so may have lost rows."""
        try:
            if self._pages is not None:
                self._pages.check_replaced_pages()
        except lmdb.CorruptedError:
            self.guard.mark_suspect()
            raise

    def _set_spacer(self, size_bytes: int) -> None:
        layers = next(iter(self._spaces.values())).layers
        with suppress(lmdb.MapFullError), self._env.begin(write=True) as txn:
            if size_bytes:
                txn.put(SPACER_ROW, bytes(size_bytes), db=layers)
            else:
                txn.delete(SPACER_ROW, db=layers)
        if not size_bytes:
            self._release_pages()
            self._spacer_released_id = self._env.info()["last_txnid"]
        self.guard.remember()

    def _is_spacer_held(self) -> bool:
        released_id = self._spacer_released_id
        is_old = (view.commit_id < released_id for view in self.views.current())
        return self._rewrite is not None or any(is_old)

    def _spare_view(self) -> Snapshot | None:
        is_full = len(self.views.all()) >= self._options.readers_max
        return None if is_full else self.snapshot()

    def _release_pages_if_short(self) -> None:
        """Make the last run's free pages usable, if the disk could not stand in for them.

        The reported sizes count them as free, so the owner's first batch may need them.
        """
        stats = self.stats()
        free_pages_bytes = stats.size_bytes - stats.size_in_use_bytes
        # The commit itself needs a few pages.
        if RELEASE_BYTES < shutil.disk_usage(self._directory).free < free_pages_bytes:
            with self._writing(0, Durability.ORDERED):
                self._release_pages()

    def _release_pages(self) -> None:
        """Let the next batch reuse the pages that the last one replaced.

        LMDB only reuses a page two commits after it was freed. Without a small commit
        between large ones, the file would hold three versions of each page.
        """
        layers = next(iter(self._spaces.values())).layers
        with suppress(lmdb.MapFullError), self._env.begin(write=True) as txn:
            # LMDB skips empty commits, so rewrite a row with its current value.
            txn.put(NEXT_ID_ROW, txn.get(NEXT_ID_ROW, FIRST_LAYER, layers), db=layers)

    def sync(self) -> None:
        """See ``Backend.sync``."""
        with self._write_lock:
            self._check_usable()
            try:
                self._env.sync(True)
            except lmdb.Error as exc:
                raise self._poisoned("a sync", exc) from exc

    def _poisoned(self, operation: str, exc: Exception) -> StorageError:
        reason = describe_failure(exc, self._directory)
        self._poison_reason = (
            f"{operation} to {self._directory} failed ({reason}); reopen the backend "
            "after fixing the cause"
        )
        if isinstance(exc, CorruptionError):
            return CorruptionError(str(exc))
        if not self._is_padded and isinstance(exc, FAILED_SPLIT):
            self._poison_reason += f": {UNCONVERTED}"
            return self.guard.find_damage() or StorageError(self._poison_reason)
        if is_damage(exc):
            return self._read_error(exc)
        if is_unexplained(exc) and (damage := self.guard.find_damage()):
            return damage
        return StorageError(self._poison_reason)

    # -- resizing --------------------------------------------------------------------

    def _double_map_size(self) -> int:
        self._map_bytes *= 2
        return self._map_bytes

    def _grow(self) -> None:
        """Enlarge the map without invalidating open read views.

        LMDB allows no read transactions during a resize. Those on the latest commit are
        simply restarted, since no write can happen in between. Older ones are first
        moved to a copy of the data they see.
        """
        self._passes.end()
        with self.views.paused() as views:
            # LMDB unmaps the old map before it maps the new one, so check first.
            _check_address_space(2 * self._map_bytes)
            if self._rewrite is not None:
                self._rewrite.cancel("the map grew during the copy", MapGrewError)
            self._remap(views)

    def _remap(self, attached: list[LmdbSnapshot]) -> None:
        newest = self._env.info()["last_txnid"]
        old: dict[int, list[LmdbSnapshot]] = {}
        for view in attached:
            if view.txn.id() != newest:
                old.setdefault(view.txn.id(), []).append(view)
        for views in old.values():
            self._move_to_copy(views)
        recent = [view for view in attached if view.old_file is None]
        for view in recent:
            view.txn.abort()
        unmap(self._pages, partial(self._env.set_mapsize, self._double_map_size()))
        self._pages = self._map_pages(self._env, self._directory)
        for view in recent:
            view.bind(self._env.begin(), self._spaces, self._pages)

    def _move_to_copy(self, views: list[LmdbSnapshot]) -> None:
        path = self._copy_path()
        path.mkdir()
        try:
            with self._reading_whole_file():
                self._env.copy(str(path / DATA_FILE), compact=True, txn=views[0].txn)
        except BaseException:
            # Do not leave a partial copy on a full disk.
            shutil.rmtree(path, ignore_errors=True)
            raise
        copy = open_environment(
            path, path.joinpath(DATA_FILE).stat().st_size, self._options, self._names
        )
        spaces = open_databases(copy, self._names)
        pages = self._map_pages(copy, path)
        self.views.retain(views, OldFile(copy, pages, path))
        for view in views:
            old_txn = view.txn
            view.bind(copy.begin(), spaces, pages)
            old_txn.abort()

    def _copy_path(self) -> Path:
        return self._directory / f"{COPY_PREFIX}{next(self._copy_numbers)}"

    # -- reading ---------------------------------------------------------------------

    def snapshot(self) -> Snapshot:
        """See ``Backend.snapshot``."""
        with self.views.lock:
            self._check_usable()
            self._check_file()
            self.views.make_room(self._options.readers_max)
            self._choose_readahead()
            try:
                view = LmdbSnapshot(
                    self._env.begin(),
                    self._spaces,
                    self._pages,
                    self.guard,
                    self._read_error,
                    self.views.collect,
                )
            except lmdb.Error as exc:
                raise self._read_error(exc) from exc
            self.views.add(view)
            return view

    def _check_file(self) -> None:
        """Check the meta pages before LMDB uses them, unless a write has just done so."""
        if self._poison_reason or not self._write_lock.acquire(blocking=False):
            return
        try:
            self.guard.check()
        finally:
            self._write_lock.release()

    def _read_error(self, exc: Exception) -> StorageError:
        return storage_error(self._directory, "cannot be read", exc)

    @contextmanager
    def _short_read(self) -> Iterator[lmdb.Transaction[bytes]]:
        """Read the latest commit while the map cannot be resized or replaced."""
        with self.views.lock:
            self._check_open()
            self._check_file()
            try:
                with self._env.begin() as txn:
                    yield txn
            except lmdb.Error as exc:
                raise self._read_error(exc) from exc

    def stats(self) -> BackendStats:
        """See ``Backend.stats``."""
        # A member that only serves reads opens no views, but is asked for its metrics.
        self._choose_readahead()
        with self._short_read() as txn:
            info = self._env.info()
            pages = 2
            entries = 0
            databases = [None] + [
                database
                for space in self._spaces.values()
                for database in (space.rows, space.layers)
            ]
            for database in databases:
                stat = txn.stat(database)
                pages += stat["branch_pages"] + stat["leaf_pages"]
                pages += stat["overflow_pages"]
                entries += stat["entries"]
            page_bytes = self._env.stat()["psize"]
        size = (info["last_pgno"] + 1) * page_bytes
        in_use = min(size, pages * page_bytes)
        return BackendStats(
            size_bytes=size,
            size_in_use_bytes=in_use,
            kept_free_bytes=self._passes.kept_bytes(size, in_use),
            engine={
                "rows": entries,
                "map_bytes": info["map_size"],
                "transaction": info["last_txnid"],
                "snapshots": len(self.views.all()),
                "version": ".".join(map(str, self._env.lib_version())),
            },
        )

    def batch_rows(self, keyspace: str) -> int:
        """See ``Backend.batch_rows``."""
        with self._short_read() as txn:
            return rows_per_batch(txn.stat(self._spaces[keyspace].rows)["leaf_pages"])

    # -- maintenance -----------------------------------------------------------------

    def compact(self) -> Generator[None, None, None]:
        """See ``Backend.compact``; rewrites the file without its free pages."""
        # Each resize doubles the map, so the copy rarely starts over more than once.
        while True:
            with suppress(MapGrewError), closing(self._compact()) as steps:
                while self._advance(steps):
                    yield
                return

    def _advance(self, steps: Generator[None, None, None]) -> bool:
        """Run one step, which reads the map and so excludes ``close`` and ``_grow``."""
        with self._write_lock:
            return advance(steps)

    def _compact(self) -> Generator[None, None, None]:
        self._check_usable()
        if self._rewrite is not None:
            raise StorageError(f"{self._directory} is already being defragmented")
        check_room_for_copy(self._directory, self.stats().size_in_use_bytes)
        try:
            with self.views.lock:
                self._choose_readahead()
                path = self._copy_path()
                self._rewrite = Rewrite(
                    self._env, self._spaces, self._pages, path, self._open_copy
                )
            yield from self._rewrite.steps()
            self._switch_to(self._rewrite)
        except (lmdb.Error, OSError) as exc:
            if is_damage(exc) and not self._closed_reason:
                raise self._read_error(exc) from exc
            reason = self._closed_reason or describe_failure(exc, self._directory)
            raise StorageError(
                f"{self._directory} could not be defragmented ({reason}); it is "
                "unchanged"
            ) from exc
        finally:
            with self._write_lock:
                rewrite, self._rewrite = self._rewrite, None
                if rewrite is not None:
                    rewrite.discard()

    def _open_copy(self, path: Path) -> tuple[lmdb.Environment, dict[str, Keyspace]]:
        env = open_environment(path, self._map_bytes, self._options, self._names)
        try:
            return env, open_databases(env, self._names)
        except BaseException:
            env.close()
            raise

    def _switch_to(self, rewrite: Rewrite) -> None:
        """Swap in the new data file; open read views keep using the old one."""
        self._passes.end()
        with self._write_lock, self.views.lock:
            update_format(self._directory, self._options.engine)
            for stale in self._directory.glob(REWRITE_FILES):
                stale.unlink()
            handle = (self._directory / DATA_FILE).open("rb")
            try:
                rewrite.replace(self._directory)
            except OSError:
                handle.close()
                raise
            # The old file is now unlinked, so nothing more may be written to it.
            old = OldFile(self._env, self._pages, self._copy_path(), handle)
            self._env, self._spaces = rewrite.detach()
            self._is_padded = True
            self._pages = None
            self.guard.close()
            self.views.retain(self.views.current(), old)
            self._map_bytes = self._env.info()["map_size"]
            try:
                self.guard.attach(self._env.stat()["psize"])
                self._pages = self._map_pages(self._env, self._directory)
                sync_path(self._directory)
            except (lmdb.Error, OSError) as exc:
                raise self._poisoned("a sync", exc) from exc

    def verify(self) -> list[str]:
        """See ``Backend.verify``; blocks writes while it runs."""
        from revstore_lmdb.verify import find_problems

        with self._write_lock:
            self._check_usable()
            try:
                self._env.sync(True)
                with self._reading_whole_file(), self._env.begin() as txn:
                    return find_problems(self._directory, txn, self._spaces)
            except (lmdb.Error, OSError) as exc:
                raise StorageError(f"verification could not run: {exc}") from exc

    def close(self) -> None:
        """See ``Backend.close``."""
        if self._closed_reason:
            return
        with self._write_lock:
            with self.views.lock:
                self._closed_reason = CLOSED
            if self._rewrite is not None:
                self._rewrite.cancel(CLOSED)
                self._rewrite.discard()
            try:
                if not self._poison_reason:
                    self._env.sync(True)
            except lmdb.Error as exc:
                raise StorageError(f"the final sync failed: {exc}") from exc
            finally:
                if not self._release_files(CLOSE_WAIT_S):
                    from revstore.interfaces.plugin_tools import run_detached

                    run_detached(partial(self._release_files, inf), "lmdb-close")

    def _release_files(self, timeout_s: float) -> bool:
        """Unmap the file and unlock the directory, unless a read is still running."""
        if not self.views.end_all(CLOSED, timeout_s):
            return False
        unmap(self._pages, self._env.close)
        self.guard.close()
        self._lock.release()
        return True

    def after_fork_in_child(self) -> None:
        """Reject further use in a forked child (B-13); the parent is unaffected."""
        if not self._closed_reason:
            self._closed_reason = FORKED
        self._write_lock = native.RLock()
        self.views.disown(FORKED)
        # Discarding the parent's copy would delete it, or write to its files.
        make_immortal(self._rewrite)
        self._rewrite = None

    def _check_open(self) -> None:
        if self._closed_reason:
            raise StorageError(self._closed_reason)

    def _check_usable(self) -> None:
        self._check_open()
        if self._poison_reason:
            raise PoisonedError(self._poison_reason)


def _check_address_space(size: int) -> None:
    """Raise OSError if a map of this size does not fit in the address space."""
    flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | getattr(mmap, "MAP_NORESERVE", 0)
    try:
        mmap.mmap(-1, size, flags=flags, prot=0).close()
    except OSError as exc:
        reason = f"{exc.strerror} for a map of {size} bytes; see ulimit -v"
        raise OSError(exc.errno, reason) from exc
