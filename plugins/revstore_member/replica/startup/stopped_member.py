"""Opens a stopped member's log and backend to rewrite or copy its data."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from revstore.common.damage import ADVICE
from revstore.common.file_kinds import wrong_kind
from revstore.errors import ConfigError
from revstore.interfaces.backend import Backend
from revstore.interfaces.wal import Wal
from revstore.types import SnapshotMeta
from revstore_member.replica.damage.scrubber import verify_rows
from revstore_member.replica.external.cache import is_cache
from revstore_member.replica.settings import PluginChoice
from revstore_member.replica.startup.bootstrap import (
    PluginFactory,
    make_layers,
    open_backend,
    open_wal,
)
from revstore_member.replica.startup.checks import (
    MemberStorage,
    check_log_range,
    read_applied_index,
)
from revstore_member.replica.startup.datadir import MEMBER, DataDir
from revstore_member.replica.startup.manifest import (
    Manifest,
    layer_names,
    read_manifest,
)
from revstore_member.replica.storage.snapshot_inbox import FileInbox
from revstore_member.replica.storage.snapshots import finish_install
from revstore_member.state.snapshot.writer import describe, write_snapshot

if TYPE_CHECKING:
    from revstore_member.layers.stack import Layers

OPTIONS_HINT = (
    "if the member runs with options for this plugin, pass the same ones with --set or "
    "--config"
)


class SourceOptions(msgspec.Struct, frozen=True):
    """The settings with which a stopped member ran, as far as they locate its data."""

    backend: Mapping[str, Any] = {}
    wal: Mapping[str, Any] = {}
    wal_dir: Path | None = None
    layers: Mapping[str, Mapping[str, Any]] = {}
    """The options of its layers, by name."""


NO_OPTIONS = SourceOptions()


class StoppedMember(NamedTuple):
    backend: Backend
    wal: Wal
    directory: DataDir


def find_log(path: Path, manifest: Manifest, wal_dir: Path | None) -> Path:
    """Return the log's directory: the given one, the usual one, or the original one."""
    if wal_dir is not None and wal_dir.is_file():
        raise ConfigError(wrong_kind(wal_dir, "a log's directory"))
    usual = path / MEMBER / "wal"
    original = usual if usual.exists() else manifest.get("wal_dir", usual)
    return Path(os.path.realpath(wal_dir or original))


def stored_layers(
    manifest: Manifest, options: SourceOptions, plugins: PluginFactory
) -> Layers | None:
    """Return a directory's layers, unchecked. Raises: ConfigError, PluginError."""
    # Only a manifest that was guessed from the files has no format.
    names = layer_names(manifest) if "format" in manifest else list(options.layers)
    choices = [PluginChoice(name, options.layers.get(name, {})) for name in names]
    return make_layers(plugins, choices)


def open_stopped_member(
    path: Path,
    options: SourceOptions,
    plugins: PluginFactory,
    stack: ExitStack,
    *,
    verify: bool = True,
) -> StoppedMember:
    """Lock, open and verify a member's data; ``stack`` closes it.

    A plugin's options may say where its data is. Without them it opens another, empty
    store, so that is rejected. Without ``verify``, the caller must check the rows.
    A caller that writes must first call ``record_layers``.

    Raises:
        ConfigError: a plugin has opened an empty store.
        StorageError: the directory is locked, corrupt or unreadable.
    """
    manifest = read_manifest(path)
    backend_name, wal_name = manifest["backend"], manifest["wal"]
    wal_dir = find_log(path, manifest, options.wal_dir)
    layers = stored_layers(manifest, options, plugins)
    directory = DataDir(path, wal_dir, backend_name, wal_name, layers)
    stack.callback(directory.close)
    wal = open_wal(
        plugins, PluginChoice(wal_name, options.wal), directory.wal_path, layers
    )
    stack.callback(wal.close)
    if wal.capabilities.persistent and not wal.recovery().metadata:
        wal.close()
        directory.remove_new_log()
        raise ConfigError(
            f"wal {wal_name!r} has no log in {directory.wal_path}; {OPTIONS_HINT}. If "
            "it ran with --wal-dir, start it once with that flag, or give 'migrate' "
            "--from-wal-dir"
        )
    choice = PluginChoice(backend_name, options.backend)
    backend = open_backend(plugins, choice, directory.backend_path, layers)
    stack.callback(backend.close)
    inbox = FileInbox(
        snapshot := directory.path / MEMBER / "snapshot.in", layers=layers
    )
    if snapshot.exists() and backend.capabilities.persistent:
        directory.record_layers()
    finish_install(backend, wal, inbox)
    applied = read_applied_index(backend)
    # A marker is written only for entries that are durable in the backend.
    if (
        not applied
        and wal.recovery().snapshot.index
        and backend.capabilities.persistent
    ):
        raise empty_backend_error(path)
    storage = MemberStorage(directory.backend_path, directory.wal_path, inbox)
    if not is_cache(wal.recovery().metadata):
        check_log_range(storage, applied, wal.first_index(), wal.last_index())
    # A rewrite would give damaged data new checksums, or destroy what is readable.
    if verify:
        verify_rows(backend)
    return StoppedMember(backend, wal, directory)


def save_for_startup(
    backend: Backend, inbox: FileInbox, member_id: int, cluster_id: int
) -> SnapshotMeta:
    """Save the snapshot that a non-persistent backend loads at every start."""
    spool = inbox.spool()
    try:
        with backend.snapshot() as reader:
            header = describe(reader, cluster_id, member_id)
            for chunk in write_snapshot(reader, header):
                spool.write(chunk)
        spool.finish()
        spool.commit()
    finally:
        spool.discard()
    return SnapshotMeta(header.index, header.term, header.conf_state)


def empty_backend_error(path: Path) -> ConfigError:
    """Return the error for a backend that should have data."""
    name = read_manifest(path)["backend"]
    return ConfigError(
        f"backend {name!r} has no data for {path}; {OPTIONS_HINT}. Otherwise it is "
        f"damaged: {ADVICE}"
    )
