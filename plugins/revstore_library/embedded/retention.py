"""Carries the clock of auto-compaction from one ``open`` to the next.

A member samples its revision now and then, and compacts to a sample that is old enough.
The samples are kept in a small file, with Unix times. It holds no data: if it is lost or
damaged, the next compaction is merely one retention period later.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import msgspec

from revstore_library.store import ttl_leases
from revstore_member.replica.replica import Replica
from revstore_member.replica.startup.checksum_line import ChecksumLine

FILE_NAME = "retention"
RESUME_S = 0.5
"""After a takeover, the time for watches to resume before anything is compacted."""
WIND_DOWN_S = 1.0
"""How long a closing store goes on deleting history. A short program would never do it."""


class Saved(msgspec.Struct):
    """The file's body, which follows a ``ChecksumLine``."""

    log_id: int
    samples: list[tuple[float, int]]


class Retention:
    """Runs on the store's thread, and does nothing without auto-compaction."""

    def __init__(self, replica: Replica, directory: Path, was_closed: bool) -> None:
        self._replica = replica
        self._compaction = replica.compaction
        self._file = directory / FILE_NAME
        self._was_closed = was_closed
        self._is_running = False
        self._saved: list[tuple[float, int]] = []
        self._closes_at: float | None = None

    def start(self) -> None:
        """Restore the samples, and compact what has aged since."""
        replica = self._replica
        if replica.settings.auto_compaction_retention <= 0:
            return
        self._is_running = True
        now, unix_now = replica.clock.now(), ttl_leases.unix_time()
        # A sample from the future means that the system's clock was set back.
        self._saved = [
            (now - max(unix_now - time, 0), revision) for time, revision in self._load()
        ]
        self._compaction.samples.extendleft(reversed(self._saved))
        if self._was_closed:
            self._catch_up()
        else:
            replica.schedule(self._catch_up, RESUME_S)

    def save(self) -> None:
        """Write the samples if they have changed. No sync is needed."""
        if not self._is_running:
            return
        samples = list(self._compaction.samples)
        if samples == self._saved:
            return
        offset_s = ttl_leases.unix_time() - self._replica.clock.now()
        dated = [(time + offset_s, revision) for time, revision in samples]
        body = msgspec.json.encode(Saved(self._replica.log_id, dated))
        draft = self._file.with_name(f".{FILE_NAME}.tmp")
        with suppress(OSError):  # The next call tries again.
            draft.touch(0o600)
            draft.write_bytes(ChecksumLine.DECIMAL.add(body))
            draft.replace(self._file)
            self._saved = samples

    def wind_down(self) -> bool:
        """Take a last sample, and return whether the store may close."""
        if not self._is_running:
            return True
        replica = self._replica
        if self._closes_at is None:
            self._closes_at = replica.clock.now() + WIND_DOWN_S
            self._catch_up()
        if replica.busy():
            return False
        is_late = replica.clock.now() >= self._closes_at
        return is_late or not replica.store.compaction_pending()

    def _catch_up(self) -> None:
        self._compaction.catch_up()
        self.save()

    def _load(self) -> list[tuple[float, int]]:
        try:
            body = ChecksumLine.DECIMAL.verify(self._file.read_bytes())
            if body is None:
                return []
            saved = msgspec.json.decode(body, type=Saved)
        except (OSError, ValueError, msgspec.DecodeError):
            return []
        # The file may have outlived its data, when a backup was put in its place.
        is_ahead = any(rev > self._replica.store.revision for _, rev in saved.samples)
        return [] if is_ahead or saved.log_id != self._replica.log_id else saved.samples
