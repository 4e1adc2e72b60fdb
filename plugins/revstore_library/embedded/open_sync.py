# Generated from revstore_library/embedded/open_aio.py by tests.tools.make_sync; do not edit.
"""``open``, for the synchronous API."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Literal, TypeVar, Unpack, overload

from revstore.common.paths import AnyPath
from revstore.plugin.manager import PluginManager
from revstore_library.embedded.settings import (
    RECORD_VARIABLE,
    make_shared_shell,
    make_shell,
)
from revstore_library.embedded.sync import EmbeddedStore, MemberConnection
from revstore_library.store.codec_interface import Codec, check_codec
from revstore_library.store.sync.store import BaseStore, Store, TypedStore

if TYPE_CHECKING:
    from revstore_library.embedded.options import OpenOptions, OpenSettings
    from revstore_library.embedded.sharing.sync import SharedStore

T = TypeVar("T")
C = TypeVar("C", bound=MemberConnection)
Sharing = bool | Literal["process"]


@overload
def open_store(
    path: AnyPath | None = None,
    *,
    codec: Codec[T],
    shared: Sharing = False,
    **options: Unpack[OpenOptions],
) -> TypedStore[T]: ...
@overload
def open_store(
    path: AnyPath | None = None,
    *,
    codec: None = None,
    shared: Literal[True, "process"],
    **options: Unpack[OpenOptions],
) -> SharedStore: ...
@overload
def open_store(
    path: AnyPath | None = None,
    *,
    codec: None = None,
    shared: Sharing = False,
    profile: str | None = None,
    config: AnyPath | None = None,
    backend: str | None = None,
    backend_options: Mapping[str, Any] | None = None,
    wal: str | None = None,
    wal_options: Mapping[str, Any] | None = None,
    consensus: str | None = None,
    plugins: PluginManager | None = None,
    timeout_s: float | None = 0.0,
    **settings: Unpack[OpenSettings],
) -> EmbeddedStore: ...
def open_store(
    path: AnyPath | None = None,
    *,
    codec: Codec[Any] | None = None,
    shared: Sharing = False,
    **options: Any,
) -> Any:
    """Open or create a store in a directory. Pass ":memory:" for a temporary store.

    ``codec`` converts values to and from your own type; see ``revstore.codecs``.
    ``backend`` is "lmdb", "rocksdb" or "memory". It defaults to whatever the directory
    already uses, or "lmdb" for a new one. ``timeout_s`` is how long to wait if another
    process has the directory open. ``wal``, ``consensus``, ``backend_options``,
    ``wal_options`` and ``plugins`` configure the corresponding components. ``policy``
    and ``layer`` enable such plugins: pass a name, a list of names, or a dict of each
    plugin's options by its name.

    With ``shared``, any number of processes on this machine can have the directory open,
    if all pass the same settings. With True, one of them runs the store. With "process",
    a separate process does, which starts and ends by itself. ``call_timeout_s`` limits
    their wait for it.

    ``profile`` and ``config`` (a TOML or etcd YAML file) work as in ``revstore serve``.
    Arguments override both. Without a ``path``, the file's ``data-dir`` is opened.

    Any other arguments are ``MemberSettings`` fields, such as ``max_txn_ops``.

    Raises:
        UsageError, ConfigError: an argument is invalid or conflicts with the directory.
        PluginError: a plugin or its driver is missing.
        LockedError: the directory is open elsewhere.
        StorageError: the data is corrupt or unreadable.
    """
    return _open(path, codec, shared, options)


def _open(
    path: AnyPath | None,
    codec: Codec[Any] | None,
    shared: Sharing,
    options: Mapping[str, Any],
) -> BaseStore[Any, Any]:
    if codec is not None:
        check_codec(codec)
    if shared:
        store = _open_shared(path, {**options, "shared": shared})
    else:
        store = _open_alone(path, options)
    return store if codec is None else store.with_codec(codec)


def _open_alone(path: AnyPath | None, options: Mapping[str, Any]) -> Store:
    member = MemberConnection(make_shell(path, **options))
    member.open()
    return EmbeddedStore(_maybe_record(member))


def _open_shared(path: AnyPath | None, options: Mapping[str, Any]) -> Store:
    # Other programs do not need the client's modules.
    from revstore_library.embedded.sharing.sync import (
        SharedConnection,
        SharedStore,
    )

    connection = SharedConnection(make_shared_shell(path, **options))
    connection.open()
    return SharedStore(_maybe_record(connection))


def _maybe_record(connection: C) -> C:
    if not os.environ.get(RECORD_VARIABLE):
        return connection
    # Other programs do not need these modules.
    from revstore_library.embedded.recording.sync import start_recording

    return start_recording(connection)
