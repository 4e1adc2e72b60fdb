"""Converts a data directory to another backend or other layers, before its member opens.

The member keeps its identity, its vote and every entry. For another backend, the log
stays as it is. For other layers or a new key, it is rewritten too, and the new files
are *staged* beside the old ones (``staging``).

Invariants:

1. The old files are the store until the manifest describes the new ones. That is one
   rename, made after the copy has been synced, reopened and compared.
2. The files of another backend go only once the member has opened with the new ones;
   see ``DataDir.drop_other_backend``.
3. After a change of layers, no file is left in the old form.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from revstore.common import logs
from revstore.common.platform import make_durable
from revstore.errors import (
    ClosedError,
    ConfigError,
    CorruptionError,
    LockedError,
    StorageError,
)
from revstore.interfaces.backend import Backend
from revstore.plugin.manager import PluginManager
from revstore_member.layers.stack import Layers
from revstore_member.replica.damage.repair_files import RepairFiles, check_in_place
from revstore_member.replica.damage.scrubber import verify_rows
from revstore_member.replica.external.cache import is_cache
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.counting import count_backend
from revstore_member.replica.startup.bootstrap import (
    make_layers,
    open_backend,
    open_wal,
)
from revstore_member.replica.startup.checks import in_use_error, read_applied_index
from revstore_member.replica.startup.datadir import MEMBER
from revstore_member.replica.startup.layer_paths import check_outside
from revstore_member.replica.startup.log_copy import copy_log, is_copy
from revstore_member.replica.startup.manifest import (
    DAMAGED,
    LAYERS,
    STAGED,
    Manifest,
    has_data,
    layer_names,
    read_manifest,
)
from revstore_member.replica.startup.stopped_member import (
    SourceOptions,
    StoppedMember,
    open_stopped_member,
    save_for_startup,
)
from revstore_member.replica.storage.snapshot_inbox import FileInbox
from revstore_member.state.apply.entries import decode_metadata
from revstore_member.state.migrations import migrate
from revstore_member.state.migrations.progress import ProgressLog
from revstore_member.state.mvcc.rows.row_copy import Summary, copy_rows, summarize
from revstore_member.state.mvcc.tables import META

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
    """Give an existing directory the backend and layers of ``settings``, if it lacks them.

    Raises:
        ClosedError: the conversion was canceled.
        ConfigError: the data is damaged, a key is wrong, or the copy has no room.
        LockedError: another process has the directory open.
        PluginError, StorageError: a backend or a layer cannot be used.
    """
    path = settings.data_dir
    if not has_data(path):
        return
    try:
        manifest = read_manifest(path)
    except CorruptionError:
        return  # Opening the member finds it too, and starts a repair.
    layers = make_layers(plugins, settings.layers)
    if _is_converted(manifest, settings, layers):
        return
    plugins.convert_options("backend", settings.backend.name, settings.backend.options)
    check_in_place(path)
    old = _describe(manifest["backend"], layer_names(manifest))
    new = _describe(settings.backend.name, layers.names if layers else [])
    options = _source_options(settings, manifest)
    try:
        with ExitStack() as stack:
            source = open_stopped_member(path, options, plugins, stack, verify=False)
            # Another process may have come first.
            if not _is_converted(read_manifest(path), settings, layers):
                LOG.info("converting the backend", old=old, new=new)
                _Conversion(settings, plugins, source, layers, is_canceled).run()
                LOG.info("converted the backend", old=old, new=new)
    except CorruptionError as exc:
        # A repair would look for the damage in the new backend's files.
        raise ConfigError(
            f"{path} was not converted, because it is damaged: {exc}. Start it with "
            f"backend {old!r} and without convert-backend, which repairs it or says "
            "how to, and then convert it"
        ) from exc
    except OSError as exc:
        raise StorageError(f"cannot convert {path} to backend {new!r}: {exc}") from exc


def _is_converted(
    manifest: Manifest, settings: MemberSettings, layers: Layers | None
) -> bool:
    return manifest["backend"] == settings.backend.name and _has(manifest, layers)


def _has(manifest: Manifest, layers: Layers | None) -> bool:
    """Return whether all values are as these layers would write them."""
    record = manifest.get(LAYERS, ())
    return not record if layers is None else layers.is_uniform(record)


def _describe(backend: str, layers: list[str]) -> str:
    return f"{backend} with layer {','.join(layers)}" if layers else backend


def _source_options(settings: MemberSettings, manifest: Manifest) -> SourceOptions:
    keeps_backend = manifest["backend"] == settings.backend.name
    kept_layers = {layer.name: layer.options for layer in settings.layers}
    return SourceOptions(
        settings.backend.options if keeps_backend else settings.old_backend_options,
        settings.wal.options,
        # Use only the log that the member will open. In a copied directory, the
        # manifest names the original's.
        settings.wal_dir or settings.data_dir / MEMBER / "wal",
        {**kept_layers, **settings.old_layer_options},
    )


class _Conversion:
    def __init__(
        self,
        settings: MemberSettings,
        plugins: PluginManager,
        source: StoppedMember,
        layers: Layers | None,
        is_canceled: Callable[[], bool],
    ) -> None:
        self._settings = settings
        self._plugins = plugins
        self._source = source
        self._layers = layers
        self._name = settings.backend.name
        self._manifest = read_manifest(source.directory.path)
        self._keeps_backend = self._name == self._manifest["backend"]
        self._keeps_layers = _has(self._manifest, layers)
        self._member = source.directory.path / MEMBER
        place = self._member / self._name
        self._path = place / STAGED if self._keeps_backend else place
        self._marker = source.wal.recovery().snapshot
        self._is_canceled = is_canceled
        self._progress = ProgressLog("bytes", self._check_canceled)

    def _check_canceled(self) -> None:
        if self._is_canceled():
            raise ClosedError("the conversion of the backend was canceled")

    def run(self) -> None:
        directory = self._source.directory
        self._check_external_log()
        self._check_layer_files()
        migrate(self._source.backend, self._check_canceled)
        self._progress.begin("reading")
        expected = summarize(self._source.backend, self._progress.add)
        directory.drop_other_backend()
        try:
            if self._keeps_backend:
                make_durable(self._path)
            else:
                directory.add_backend(self._name)
            if not self._keeps_layers:
                # Even if it stays empty, this replaces the old form's snapshots.
                make_durable(self._member / STAGED)
            self._check_space(expected)
            self._copy(expected)
            if self._keeps_layers:
                directory.switch_backend(self._name)
            else:
                self._copy_log(directory.wal_path / STAGED)
                RepairFiles.of(self._settings).drop_damaged()  # Invariant 3.
                directory.switch_layers(self._name, self._layers)
        except BaseException:
            if read_manifest(directory.path) == self._manifest:
                with suppress(OSError):  # The next start tries again.
                    directory.drop_other_backend()
            raise

    def _check_external_log(self) -> None:
        names = self._layers.names if self._layers else []
        is_cached = is_cache(self._source.wal.recovery().metadata)
        if is_cached and names != layer_names(self._manifest):
            raise ConfigError(
                f"{self._settings.data_dir} is a cache of an external log, which keeps "
                "its layers; to change them, restore a backup to a new store"
            )

    def _check_layer_files(self) -> None:
        directory = self._source.directory
        cleared = [directory.backend_path]
        if not self._keeps_layers:
            cleared += directory.wal_path, directory.path / DAMAGED
        for layer in self._settings.layers:
            check_outside(layer, self._plugins, cleared)

    def _copy_log(self, path: Path) -> None:
        source, choice = self._source.wal, self._settings.wal
        if not source.capabilities.persistent:
            return
        self._progress.begin("copying the log")
        metadata = source.recovery().metadata
        try:
            target = open_wal(self._plugins, choice, path, self._layers, metadata)
        except LockedError as exc:
            raise _elsewhere_error("wal", choice.name) from exc
        with closing(target):
            if target.last_index() or not any(path.iterdir()):
                raise _elsewhere_error("wal", choice.name)
            copy_log(source, self._marker, target, self._progress.add)
        with closing(open_wal(self._plugins, choice, path, self._layers)) as target:
            if not is_copy(source, self._marker, target):
                raise StorageError(
                    f"the copy of wal {choice.name!r} differs from the original, so "
                    "nothing was converted; check the disk, and run 'revstore "
                    "conformance' on the plugins"
                )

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
        choice = self._settings.backend
        try:
            return open_backend(self._plugins, choice, self._path, self._layers)
        except CorruptionError as exc:
            raise self._bad_copy(f"cannot be opened ({exc})") from exc
        except LockedError as exc:
            if self._keeps_backend:
                raise _elsewhere_error("backend", self._name) from exc
            raise

    def _check_unused(self, target: Backend, expected: Summary) -> None:
        """Options may place a store elsewhere. An equal one is an earlier attempt's."""
        with target.snapshot() as view:
            has_rows = bool(view.scan_keys(META, b"", None, 1))
        if self._keeps_backend:
            # Such a store may be the old one, and would not move with its directory.
            has_files = any(self._path.iterdir()) or not target.capabilities.persistent
            if has_rows or not has_files:
                raise _elsewhere_error("backend", self._name)
            return
        try:
            is_used = has_rows and read_applied_index(target) > 0
            if is_used and summarize(target, self._progress.add) != expected:
                raise in_use_error("backend", self._name)
        except CorruptionError as exc:  # It has other layers.
            raise in_use_error("backend", self._name) from exc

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
        if self._keeps_layers:
            inbox = RepairFiles.of(self._settings).make_inbox(self._layers)
        else:
            path = self._member / STAGED / "snapshot.in"
            inbox = FileInbox(path, layers=self._layers)
        position = save_for_startup(target, inbox, member_id, cluster_id)
        if backend.capabilities.persistent:
            backend.sync()  # It is still the store, and a marker says that it is safe.
        wal.save_snapshot(position)  # A start ignores a snapshot without its marker.
        if position.index > self._marker.index:
            self._marker = position


def _elsewhere_error(kind: str, name: str) -> ConfigError:
    return ConfigError(
        f"{kind} {name!r} keeps its data outside its directory, so its layers cannot be "
        "changed in place; copy the member to a new store with 'revstore migrate'"
    )
