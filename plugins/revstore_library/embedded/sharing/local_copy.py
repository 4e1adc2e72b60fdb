"""The pairs that an attached process has read, for as long as they are current.

Invariants:

1. A pair is kept with the stamp that its slot had *before* the owner was asked. While
   that stamp stands and is signed, no process has seen a later write; see ``stamps``.
2. A pair is used only within ``TRUST_S`` of a read that the owner has answered. So a
   stuck owner, which lets no key expire, is noticed as it would be without the copy.
3. No method takes a lock, and each may be interrupted anywhere.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from typing import Any

import msgspec

from revstore.common.native import monotonic
from revstore_library.client.shared_files import SharedFiles
from revstore_library.embedded.sharing.memory_handout import FileRequest
from revstore_library.embedded.sharing.stamps import WITHDRAWN, StampReader, find_slot
from revstore_library.store.values import KeyValue

UNKNOWN: Any = object()
"""Only the owner can tell."""
TRUST_S = 0.1
COPY_BYTES_MAX = 8 << 20
PAIR_BYTES_MAX = COPY_BYTES_MAX // 8
PAIR_OVERHEAD_BYTES = 450
"""The memory for a pair, besides the bytes of its key and value."""


class _Pairs:
    """The pairs that one owner's stamps validate."""

    def __init__(self, reader: StampReader) -> None:
        self.reader = reader
        self.by_key: dict[bytes, tuple[KeyValue | None, int, int]] = {}
        """Each pair, or None for a missing key, with its slot and stamp."""
        self.size = 0


class Question(msgspec.Struct, frozen=True, gc=False):
    """The state of things just before a key is read from the owner."""

    pairs: _Pairs
    key: bytes
    slot: int
    stamp: int
    asked_at: float


class LocalCopy:
    """See the invariants above."""

    def __init__(self, files: SharedFiles) -> None:
        self._files = files
        self._request = FileRequest(files.stamps)
        self._pairs: _Pairs | None = None
        self._confirmed_at = -inf
        """The start of the last read that the owner has answered."""
        self._doubted_at = -inf

    # ----- called by application threads

    def get(self, key: bytes) -> KeyValue | None:
        """Return a key's current pair, None if it does not exist, or ``UNKNOWN``."""
        pairs = self._pairs
        if pairs is not None and (entry := pairs.by_key.get(key)) is not None:
            pair, slot, stamp = entry
            if (
                pairs.reader.stamps[slot] == stamp
                and self._doubted_at < self._confirmed_at > monotonic() - TRUST_S
                and pairs.reader.is_signed()
            ):
                return pair
        return UNKNOWN  # type: ignore[no-any-return]  # Callers compare by identity.

    def ask(self, key: bytes) -> Question | None:
        """Call this before the owner is asked; None means that nothing can be kept."""
        if (pairs := self._pairs) is None:
            return None
        slot = find_slot(key)
        stamp = pairs.reader.stamps[slot]
        if stamp == WITHDRAWN:
            return None
        return Question(pairs, key, slot, stamp, monotonic())

    def keep(self, question: Question, pair: KeyValue | None) -> None:
        """Keep the owner's answer, unless it is too large."""
        self._confirmed_at = question.asked_at
        size = PAIR_OVERHEAD_BYTES + len(question.key)
        if pair is not None:
            size += len(pair.key) + len(pair.value)
        if size > PAIR_BYTES_MAX:
            return
        pairs = question.pairs
        if pairs.size + size > COPY_BYTES_MAX:
            # Keys in frequent use return at once, and a hit needs no bookkeeping.
            pairs.by_key.clear()
            pairs.size = 0
        pairs.size += size
        pairs.by_key[question.key] = pair, question.slot, question.stamp

    def doubt(self) -> None:
        """Use no pair until the owner has answered a read that starts after this call."""
        self._doubted_at = monotonic()

    # ----- the store's thread

    def follow_owner(self, timeout_s: float = 0.0) -> None:
        """Start over if the owner has changed. Until then, ``get`` finds nothing.

        If its stamps take longer than ``timeout_s`` to arrive, a later call takes them.
        """
        if self._pairs is not None and self._pairs.reader.is_current():
            return
        self._drop_pairs()
        with suppress(OSError):  # The owner does not publish, or not yet.
            if (file := self._request.receive(timeout_s)) is None:
                return
            with file:
                reader = StampReader(file, self._files)
            if reader.is_current():
                self._pairs = _Pairs(reader)
            else:
                reader.close()

    def close(self) -> None:
        """Release the pairs and the files. Idempotent."""
        self._request.close()
        self._drop_pairs()

    def _drop_pairs(self) -> None:
        pairs, self._pairs = self._pairs, None
        if pairs is not None:
            pairs.reader.close()
