"""Derives a mirror's next snapshot from a watch's events, or from a listing (sans-I/O)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from typing import Any, Generic

from revstore.common import logs
from revstore.errors import CodecError
from revstore_library.store.conversion import Converter
from revstore_library.store.mirror_snapshot import (
    MirrorEntry,
    MirrorSnapshot,
    entries_of,
    with_changes,
)
from revstore_library.store.values import EventType, KeyValue, V, WatchBatch
from revstore_library.store.watch_cursor import WatchItem

LOG = logs.get(__name__)

STEP_KEYS = 10_000
"""A listing is applied in steps of this size. Larger ones would stall an event loop,
and smaller ones would copy the map's top level too often."""


def apply_items(
    snapshot: MirrorSnapshot[V], items: Sequence[WatchItem], converter: Converter[V]
) -> MirrorSnapshot[V]:
    """Return the snapshot after a watch's items, each of which ends a revision."""
    revision = snapshot.revision
    latest: dict[bytes, KeyValue | None] = {}
    for item in items:
        if isinstance(item, int):
            revision = max(revision, item)
        elif isinstance(item, WatchBatch):
            revision = max(revision, item.revision)
            for event in item.events:
                pair = event.kv
                # The watch starts before the listing, which has its first events.
                if pair.mod_revision > snapshot.revision:
                    latest[pair.key] = pair if event.type is EventType.PUT else None
    return _apply(snapshot, latest, revision, converter)


class Listing(Generic[V]):
    """Compares all of the store's pairs with a snapshot, and decodes those that differ."""

    def __init__(self, snapshot: MirrorSnapshot[V], converter: Converter[V]) -> None:
        self._draft = snapshot
        """Not a state of the store until ``finish`` returns it."""
        self._converter = converter
        self._revision = 0
        self._changes: dict[bytes, KeyValue | None] = {}
        self._known = entries_of(snapshot).items()
        self._next_known = next(self._known, None)

    def add(self, revision: int, pairs: Iterable[KeyValue]) -> None:
        """Take the next pairs, in key order."""
        self._revision = revision
        if self._next_known is None:  # So it is for all of a first listing.
            self._changes.update({pair.key: pair for pair in pairs})
        else:
            for pair in pairs:
                known = self._advance_to(pair.key)
                if known is None or known.fingerprint != hash(pair):
                    self._changes[pair.key] = pair
        if len(self._changes) >= STEP_KEYS:
            self._apply_changes()

    def finish(self) -> MirrorSnapshot[V]:
        """Return the listed state."""
        self._advance_to(None)
        self._apply_changes()
        return self._draft

    def _advance_to(self, key: bytes | None) -> MirrorEntry | None:
        """Return a key's old entry, and delete those before it; with None, all."""
        while self._next_known is not None:
            known_key, entry = self._next_known
            if key is not None and known_key > key:
                break
            self._next_known = next(self._known, None)
            if known_key == key:
                return entry
            self._changes[known_key] = None
        return None

    def _apply_changes(self) -> None:
        self._draft = _apply(
            self._draft, self._changes, self._revision, self._converter
        )
        self._changes = {}


def _apply(
    snapshot: MirrorSnapshot[V],
    pairs: Mapping[bytes, KeyValue | None],
    revision: int,
    converter: Converter[V],
) -> MirrorSnapshot[V]:
    changes: dict[bytes, MirrorEntry | None] = {}
    undecodable: dict[bytes, CodecError] = {}
    has_codec = converter.codec is not None
    for key, pair in pairs.items():
        if pair is None:
            changes[key] = None
            continue
        content: KeyValue[Any] | CodecError
        try:
            content = converter.load(pair) if has_codec else pair
        except CodecError as error:
            # The copy has no traceback, which would keep old snapshots alive.
            content = undecodable[key] = copy(error)
        changes[key] = MirrorEntry(content, hash(pair))
    if undecodable:
        # The codec's message is left out, because it may quote a secret.
        LOG.warn(
            f"a mirror cannot decode {len(undecodable)} of its values, such as that of "
            f"{next(iter(undecodable))!r}; its snapshot's errors have the reasons"
        )
    return with_changes(snapshot, changes, undecodable, revision)
