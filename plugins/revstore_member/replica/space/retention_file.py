"""Carries the samples of auto-compaction from one run of a member to the next.

The file holds no data: if it is lost, damaged or doubtful, the next compaction is merely
one retention period later. So it is written without a sync.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from revstore.interfaces.wal import Wal
from revstore_member.replica.space import downtime
from revstore_member.replica.space.downtime import Elapsed
from revstore_member.replica.startup.checksum_line import ChecksumLine
from revstore_member.state.mvcc.store import Store

FILE_NAME = "retention"

Age = tuple[float, int]
"""A number of seconds, and a revision that the store has had for at least that long."""


class _Saved(msgspec.Struct):
    """The file's body, which follows a ``ChecksumLine``."""

    owner: tuple[int, ...]
    applied_index: int
    applied_term: int
    clocks: downtime.Clocks
    ages: Sequence[Age]
    longest_gaps_s: dict[int, float]
    """By revision, the time that its age leaves out; see ``downtime``."""


class RetentionFile:
    """The file in one member's data directory."""

    def __init__(self, directory: Path, ids: Sequence[int], store: Store) -> None:
        """``ids`` tell the member's log from any other, such as a restored one."""
        self._path = directory / FILE_NAME
        self._owner = tuple(ids)
        self._store = store
        self._opened = downtime.read_clocks()
        self._loaded: dict[int, Elapsed] = {}
        """The age of each loaded sample at that time, by revision."""

    def load(self, wal: Wal) -> list[Age]:
        """Return the samples with their present ages. Raises: StorageError.

        Call this before the member appends to its log.
        """
        try:
            body = ChecksumLine.DECIMAL.verify(self._path.read_bytes())
            saved = msgspec.json.decode(body or b"", type=_Saved)
        except (OSError, msgspec.DecodeError):
            return []
        if saved.owner != self._owner or not self._has_history_of(saved, wal):
            # The file could seem right later, once the store has passed its revisions.
            with suppress(OSError):
                self._path.unlink()
            return []
        for age_s, revision in saved.ages:
            age = Elapsed(age_s, saved.longest_gaps_s.get(revision, 0.0))
            self._loaded[revision] = age.extend(saved.clocks, self._opened)
        return [(age.counted_s, revision) for revision, age in self._loaded.items()]

    def _has_history_of(self, saved: _Saved, wal: Wal) -> bool:
        """Return False if older data has been put back beside the file."""
        term = wal.term(saved.applied_index)
        if term is None:  # The entry was purged, or the log ends before it.
            return saved.applied_index <= self._store.applied_index
        return term == saved.applied_term

    def encode(self, ages: Sequence[Age]) -> bytes:
        """Return the content for ``write``."""
        store = self._store
        clocks = downtime.read_clocks()
        # A clock that was ahead at the start may have been corrected since.
        gaps_s = {
            revision: self._loaded[revision].extend(self._opened, clocks).longest_gap_s
            for _, revision in ages
            if revision in self._loaded
        }
        saved = _Saved(
            self._owner, store.applied_index, store.applied_term, clocks, ages, gaps_s
        )
        return ChecksumLine.DECIMAL.add(msgspec.json.encode(saved))

    def write(self, content: bytes) -> None:
        """Replace the file, on any thread. If that fails, the old one stays valid."""
        draft = self._path.with_name(f".{FILE_NAME}.tmp")
        with suppress(OSError):
            draft.touch(0o600)
            draft.write_bytes(content)
            draft.replace(self._path)
