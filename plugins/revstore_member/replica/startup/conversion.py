"""Converts a data directory to another backend, in place, before its member opens.

The log and the notes stay, so the member keeps its identity, its vote and every entry.

Invariants:

1. The old backend is the store until the manifest names the new one. That is one
   rename, made after the copy has been synced, reopened and compared.
2. The old files go only once the member has opened with the new ones; see
   ``DataDir.drop_other_backend``.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress

from revstore.common import logs
from revstore.errors import ClosedError, ConfigError, CorruptionError, StorageError
from revstore.interfaces.backend import Backend
from revstore.plugin.manager import PluginManager
from revstore_member.replica.damage.repair_files import RepairFiles, check_in_place
from revstore_member.replica.damage.scrubber import verify_rows
from revstore_member.replica.external.cache import is_cache
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.counting import count_backend
from revstore_member.replica.startup.checks import in_use_error, read_applied_index
from revstore_member.replica.startup.datadir import MEMBER, manifest_backend
from revstore_member.replica.startup.stopped_member import (
    SourceOptions,
    StoppedMember,
    open_stopped_member,
    save_for_startup,
)
from revstore_member.state.apply.entries import decode_metadata
from revstore_member.state.migrations import migrate
from revstore_member.state.migrations.progress import ProgressLog
from revstore_member.state.mvcc.rows.row_copy import Summary, copy_rows, summarize
from revstore_member.state.mvcc.tables import KEYSPACES

LOG = logs.get(__name__)

ROW_OVERHEAD_BYTES = 16
SPACE_FACTOR = 1.25
"""An estimate for an engine that does not compress. If the disk fills up anyway, the
conversion fails without harm."""


def convert_backend(
    settings: MemberSettings,
    plugins: PluginManager,
    is_canceled: Callable[[], bool] = lambda: False,
) -> None:
    """Give an existing directory the backend of ``settings``, unless it has that.

    Raises:
        ClosedError: the conversion was canceled.
        ConfigError: the data is damaged, or the copy has no room.
        LockedError: another process has the directory open.
        PluginError, StorageError: a backend cannot be used.
    """
    path = settings.data_dir
    try:
        old = manifest_backend(path)
    except CorruptionError:
        return  # Opening the member finds it too, and starts a repair.
    new = settings.backend.name
    if old is None or old == new:
        return
    plugins.convert_options("backend", new, settings.backend.options)
    check_in_place(path)
    # Use only the log that the member will open. In a copied directory, the manifest
    # names the original's.
    wal_dir = settings.wal_dir or path / MEMBER / "wal"
    options = SourceOptions(settings.old_backend_options, settings.wal.options, wal_dir)
    try:
        with ExitStack() as stack:
            source = open_stopped_member(path, options, plugins, stack, verify=False)
            if manifest_backend(path) == old:  # Else another process came first.
                LOG.info("converting the backend", old=old, new=new)
                _Conversion(settings, plugins, source, is_canceled).run()
                LOG.info("converted the backend", old=old, new=new)
    except CorruptionError as exc:
        # A repair would look for the damage in the new backend's files.
        raise ConfigError(
            f"{path} was not converted, because it is damaged: {exc}. Start it with "
            f"backend {old!r}, which repairs it or says how to, and then convert it"
        ) from exc
    except OSError as exc:
        raise StorageError(f"cannot convert {path} to backend {new!r}: {exc}") from exc


class _Conversion:
    def __init__(
        self,
        settings: MemberSettings,
        plugins: PluginManager,
        source: StoppedMember,
        is_canceled: Callable[[], bool],
    ) -> None:
        self._settings = settings
        self._plugins = plugins
        self._source = source
        self._name = settings.backend.name
        self._path = source.directory.path / MEMBER / self._name
        self._is_canceled = is_canceled
        self._progress = ProgressLog("bytes", self._check_canceled)

    def _check_canceled(self) -> None:
        if self._is_canceled():
            raise ClosedError("the conversion of the backend was canceled")

    def run(self) -> None:
        directory = self._source.directory
        migrate(self._source.backend, self._check_canceled)
        self._progress.begin("reading")
        expected = summarize(self._source.backend, self._progress.add)
        directory.drop_other_backend()
        try:
            directory.add_backend(self._name)
            self._check_space(expected)
            self._copy(expected)
            directory.switch_backend(self._name)
        except BaseException:
            if manifest_backend(directory.path) != self._name:
                with suppress(OSError):  # The next start tries again.
                    directory.drop_other_backend()
            raise

    def _check_space(self, rows: Summary) -> None:
        needed = SPACE_FACTOR * (rows.size_bytes + ROW_OVERHEAD_BYTES * rows.rows)
        free = shutil.disk_usage(self._path).free
        if free < needed:
            raise ConfigError(
                f"converting to backend {self._name!r} needs about {needed / 1e6:,.1f} "
                f"MB in {self._path}, but {free / 1e6:,.1f} MB are free; make room, or "
                "keep the old backend"
            )
        old_path = self._source.directory.backend_path
        if old_path.stat().st_dev != self._path.stat().st_dev:
            LOG.warn("the backend moves to another file system", path=str(self._path))

    def _copy(self, expected: Summary) -> None:
        with closing(self._open_target()) as target:
            self._check_unused(target, expected)
            self._progress.begin("copying", expected.size_bytes)
            copy_rows(self._source.backend, target, self._progress.add)
            if not target.capabilities.persistent:
                self._verify(target, expected)
                self._save_for_startup(target, expected)
                return
        # Only a reopened backend shows what its files hold.
        with closing(self._open_target()) as target:
            self._verify(target, expected)

    def _open_target(self) -> Backend:
        options = dict(self._settings.backend.options)
        try:
            return self._plugins.make_backend(
                self._name, self._path, KEYSPACES, options
            )
        except CorruptionError as exc:
            raise self._bad_copy(f"cannot be opened ({exc})") from exc

    def _check_unused(self, target: Backend, expected: Summary) -> None:
        """Options may place a store elsewhere. An equal one is an earlier attempt's."""
        has_data = read_applied_index(target) > 0
        if has_data and summarize(target, self._progress.add) != expected:
            raise in_use_error("backend", self._name)

    def _verify(self, target: Backend, expected: Summary) -> None:
        self._progress.begin("verifying", expected.size_bytes)
        try:
            if summarize(target, self._progress.add) != expected:
                raise self._bad_copy("differs from the original")
            verify_rows(target)  # A scan does not prove that lookups find the rows.
        except CorruptionError as exc:
            raise self._bad_copy(f"is damaged ({exc})") from exc
        self._check_quota(target)

    def _bad_copy(self, problem: str) -> StorageError:
        return StorageError(
            f"the copy in backend {self._name!r} {problem}, so the old backend was "
            "kept; check the disk, and run 'revstore conformance' on the plugin"
        )

    def _check_quota(self, target: Backend) -> None:
        """One member above its quota would make the whole cluster read-only."""
        old_bytes = count_backend(self._source.backend)
        new_bytes = count_backend(target)
        if 0 < self._settings.quota_bytes < new_bytes and old_bytes < new_bytes:
            raise ConfigError(
                f"the data takes {new_bytes:,} bytes in backend {self._name!r}, which "
                "exceeds the quota; raise quota-backend-bytes, or keep the old backend"
            )

    def _save_for_startup(self, target: Backend, rows: Summary) -> None:
        backend, wal, _ = self._source
        metadata = wal.recovery().metadata
        if is_cache(metadata) or not rows.state.applied_index:
            return  # The log has everything.
        member_id, cluster_id = decode_metadata(metadata)
        inbox = RepairFiles.of(self._settings).make_inbox()
        position = save_for_startup(target, inbox, member_id, cluster_id)
        if backend.capabilities.persistent:
            backend.sync()  # It is still the store, and a marker says that it is safe.
        wal.save_snapshot(position)  # A start ignores a snapshot without its marker.
