"""Checks that the unapplied end of an older etcd's log loses no write in a migration.

etcd 3.7, and so revstore, checks more of a transaction's permissions than earlier
versions. The log does not say whether such a version has acknowledged a transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path

from revstore import errors
from revstore.interfaces.backend import Backend
from revstore.interfaces.layer import Layer
from revstore.types import Entry, EntryType
from revstore_commands.offline.replay import ScratchStore
from revstore_member.state.apply.dispatch import LoggedRequest, decode_entry
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag

OLDER_VERSIONS = ("3.4.", "3.5.", "3.6.")

ReadTail = Callable[[], Iterable[list[Entry]]]


def check_tail(
    read_tail: ReadTail,
    load: Callable[[Backend], Store],
    scratch: Path,
    layers: Layer | None,
) -> None:
    """Apply the entries to a scratch copy of the store, if any is in doubt.

    Raises:
        ConfigError: one of them would be denied.
        StorageError: the copy cannot be made.
    """
    if not any(map(_is_users_txn, _requests(read_tail))):
        return
    with ScratchStore(scratch, layers) as copy:
        machine = copy.load_with(load)
        if not machine.cluster.version.startswith(OLDER_VERSIONS):
            return
        for entry in _requests(read_tail):
            result = machine.apply(entry.tag, entry.request, entry.info)
            if _is_users_txn(entry) and result == errors.PERMISSION_DENIED:
                raise errors.ConfigError(
                    "etcd's log ends with a transaction that etcd may have acknowledged, "
                    "but that revstore's permission checks deny; start etcd once more, "
                    "stop it cleanly once it is healthy, and migrate again"
                )


def _requests(read_tail: ReadTail) -> Iterator[LoggedRequest]:
    for entry in chain.from_iterable(read_tail()):
        if entry.type is EntryType.NORMAL and entry.data:
            yield decode_entry(entry.data)


def _is_users_txn(entry: LoggedRequest) -> bool:
    return entry.tag == Tag.TXN and entry.info is not None
