"""``open``, for the asyncio API."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Literal, TypeVar, Unpack, overload

from revstore.common.closing import AsyncOpening
from revstore.common.paths import AnyPath
from revstore.plugin.manager import PluginManager
from revstore_library.embedded.aio import AsyncEmbeddedStore, AsyncMemberConnection
from revstore_library.embedded.settings import (
    RECORD_VARIABLE,
    make_shared_shell,
    make_shell,
)
from revstore_library.store.aio.store import AsyncBaseStore, AsyncStore, AsyncTypedStore
from revstore_library.store.codec_interface import Codec, check_codec

if TYPE_CHECKING:
    from revstore_library.embedded.options import OpenOptions, OpenSettings
    from revstore_library.embedded.sharing.aio import AsyncSharedStore

T = TypeVar("T")
C = TypeVar("C", bound=AsyncMemberConnection)
Sharing = bool | Literal["process"]


@overload
def open_store(
    path: AnyPath | None = None,
    *,
    codec: Codec[T],
    shared: Sharing = False,
    **options: Unpack[OpenOptions],
) -> AsyncOpening[AsyncTypedStore[T]]: ...
@overload
def open_store(
    path: AnyPath | None = None,
    *,
    codec: None = None,
    shared: Literal[True, "process"],
    **options: Unpack[OpenOptions],
) -> AsyncOpening[AsyncSharedStore]: ...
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
) -> AsyncOpening[AsyncEmbeddedStore]: ...
def open_store(
    path: AnyPath | None = None,
    *,
    codec: Codec[Any] | None = None,
    shared: Sharing = False,
    **options: Any,
) -> AsyncOpening[Any]:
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
    return AsyncOpening(_open(path, codec, shared, options))


async def _open(
    path: AnyPath | None,
    codec: Codec[Any] | None,
    shared: Sharing,
    options: Mapping[str, Any],
) -> AsyncBaseStore[Any, Any]:
    if codec is not None:
        check_codec(codec)
    if shared:
        store = await _open_shared(path, {**options, "shared": shared})
    else:
        store = await _open_alone(path, options)
    return store if codec is None else store.with_codec(codec)


async def _open_alone(path: AnyPath | None, options: Mapping[str, Any]) -> AsyncStore:
    member = AsyncMemberConnection(make_shell(path, **options))
    await member.open()
    return AsyncEmbeddedStore(await _maybe_record(member))


async def _open_shared(path: AnyPath | None, options: Mapping[str, Any]) -> AsyncStore:
    # Other programs do not need the client's modules.
    from revstore_library.embedded.sharing.aio import (
        AsyncSharedConnection,
        AsyncSharedStore,
    )

    connection = AsyncSharedConnection(make_shared_shell(path, **options))
    await connection.open()
    return AsyncSharedStore(await _maybe_record(connection))


async def _maybe_record(connection: C) -> C:
    if not os.environ.get(RECORD_VARIABLE):
        return connection
    # Other programs do not need these modules.
    from revstore_library.embedded.recording.aio import start_recording

    return await start_recording(connection)
