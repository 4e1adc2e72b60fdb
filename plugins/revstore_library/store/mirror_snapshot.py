"""The content of a mirror at one revision, and the changes between two of them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from copy import copy
from typing import Any, Generic

import msgspec

from revstore.errors import CodecError, UsageError
from revstore_library.store.arguments import make_span
from revstore_library.store.ordered_map import OrderedMap
from revstore_library.store.values import Key, KeyValue, V, to_key


class MirrorChange(msgspec.Struct, Generic[V], frozen=True):
    """The difference in one key between two snapshots of a mirror."""

    key: bytes
    old: KeyValue[V] | None
    """None if the key did not exist, or if its value could not be decoded."""
    new: KeyValue[V] | None
    """None if the key was deleted, or if ``error`` is set."""
    revision: int
    """The revision of the newer snapshot."""
    error: CodecError | None = None
    """Set if the new value cannot be decoded; reported only with ``errors=True``."""


class MirrorEntry(msgspec.Struct, frozen=True, gc=False, eq=False):
    """A key's decoded pair, or the reason why it has none."""

    content: KeyValue[Any] | CodecError
    fingerprint: int
    """The hash of the stored pair. A restored store may give a revision to another
    value, and decoded values need not be comparable."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, MirrorEntry) and self.fingerprint == other.fingerprint


def _pair_of(entry: MirrorEntry | None) -> KeyValue[Any] | None:
    return entry.content if entry and isinstance(entry.content, KeyValue) else None


def _error_of(entry: MirrorEntry | None) -> CodecError | None:
    return entry.content if entry and isinstance(entry.content, CodecError) else None


class MirrorSnapshot(Generic[V]):
    """A mirror's pairs at one revision. It never changes, and any thread can read it.

    A value that cannot be decoded is listed in ``errors``. Iteration and ``len`` leave
    it out, ``get`` raises its error, and ``in`` is still true for its key. All readers
    share the decoded values, so do not modify them.
    """

    def __init__(
        self,
        revision: int,
        entries: OrderedMap[MirrorEntry],
        errors: OrderedMap[CodecError],
    ) -> None:
        self.revision = revision
        """The store had exactly these pairs at this revision."""
        self._entries = entries
        self._errors = errors

    def get(self, key: Key) -> KeyValue[V] | None:
        """Return a key's pair, or None if there is none. Raises: CodecError."""
        if (entry := self._entries.get(to_key(key))) is None:
            return None
        if isinstance(content := entry.content, CodecError):
            raise copy(content)  # The original would collect every reader's frames.
        return content

    def range(
        self,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
    ) -> Iterator[KeyValue[V]]:
        """Iterate over the selected pairs (by default, all of them) in key order."""
        first, last = make_span(None, prefix, start, end)
        for key, entry in self._entries.items(first):
            if last != b"\x00" and key >= last:
                return
            if (pair := _pair_of(entry)) is not None:
                yield pair

    @property
    def errors(self) -> dict[bytes, CodecError]:
        """The keys whose values cannot be decoded, each with the reason."""
        return dict(self._errors.items())

    def changes_since(
        self, older: MirrorSnapshot[V] | None, *, errors: bool = False
    ) -> Iterator[MirrorChange[V]]:
        """Iterate over the keys that differ from an older snapshot, in key order.

        None stands for an empty snapshot. A key whose new value cannot be decoded is
        left out, so that it is not mistaken for a deleted one, unless you pass
        ``errors=True``.
        """
        for key, old, new in self._entries.differences(entries_of(older)):
            error = _error_of(new)
            if errors or error is None:
                yield MirrorChange(
                    key, _pair_of(old), _pair_of(new), self.revision, error
                )

    def __iter__(self) -> Iterator[KeyValue[V]]:
        return self.range()

    def __contains__(self, key: Key) -> bool:
        return self._entries.get(to_key(key)) is not None

    def __len__(self) -> int:
        return len(self._entries) - len(self._errors)

    def __bool__(self) -> bool:
        # An empty snapshot must not end ``while snapshot := mirror.next_snapshot(...)``.
        return True

    def __repr__(self) -> str:
        return f"<MirrorSnapshot of {len(self)} pairs at revision {self.revision}>"


EMPTY: MirrorSnapshot[Any] = MirrorSnapshot(0, OrderedMap(), OrderedMap())


def entries_of(snapshot: MirrorSnapshot[Any] | None) -> OrderedMap[MirrorEntry]:
    """Return a snapshot's entries, which are the same object until one changes."""
    if snapshot is not None and not isinstance(snapshot, MirrorSnapshot):
        raise UsageError(f"expected a snapshot of the mirror or None, got {snapshot!r}")
    return (snapshot or EMPTY)._entries


def with_changes(
    snapshot: MirrorSnapshot[V],
    changes: Mapping[bytes, MirrorEntry | None],
    new_errors: Mapping[bytes, CodecError],
    revision: int,
) -> MirrorSnapshot[V]:
    """Return the snapshot that follows from the changes; None deletes a key.

    ``new_errors`` repeats those of the changes that have an error.
    """
    known = snapshot._errors
    errors: dict[bytes, CodecError | None] = {}
    if known:
        errors = {key: None for key in changes if known.get(key)}
    errors.update(new_errors)
    entries = snapshot._entries.updated(changes)
    return MirrorSnapshot(revision, entries, known.updated(errors))
