"""Checks that the newest state can still be restored, without restoring it.

The *chain* is the newest base backup of a *span* (a series of uploads without a gap)
and the *segments* of log entries after it. If one of its objects is lost, so is
everything later. Reading all of them at every check would cost too much. So a check
lists them, and reads only some: first those that the listing shows to be missing or
rewritten, then those that were read longest ago.
"""

from __future__ import annotations

from revstore_archive.buckets import Stat
from revstore_archive.headers import BaseHeader
from revstore_archive.objects import Archive, numbered
from revstore_archive.segment_files import SegmentFile, cover, list_merged

CHECK_BYTES = 16 << 20
"""A check stops after reading this much."""
OBJECT_BYTES = 64 << 10
"""Each object counts as at least this large, which bounds the number of downloads."""


class Chain:
    """Paths are relative to the span. Every method can raise StorageError."""

    def __init__(self, archive: Archive, span: str, base: BaseHeader) -> None:
        self.archive = archive
        self.span = span
        self.base = base
        self.merged = list_merged(archive, span, base.first_segment)
        """The files that each hold several segments: those of the last listing, and
        those that ``Merger`` has written since.
        """
        self.sizes: dict[str, int] = {}
        """Lower bounds for the objects' uncompressed sizes, by path.

        Only ``Merger`` needs them, to plan merges that fit in memory. A listing shows
        only the compressed size, which serves as the bound. The real size replaces it
        once this member has uploaded the segment, or read it for a merge.
        """
        self._versions: dict[str, str] = {}
        """Each object's ``Stat.version`` at its last read, or else its first listing.

        If a later listing shows another version, the object has been rewritten.
        """
        self._last_read: dict[str, int] = {}
        """The number of the check that last read each object, or 0."""
        self._checks = 0

    def files(self, last: int) -> list[SegmentFile]:
        """Return the objects with the segments from the base up to number ``last``."""
        return list(cover(self.merged, self.base.first_segment, last))

    def reload(self) -> bool:
        """List the merged segments again; return whether they have changed."""
        known = self.merged
        self.merged = list_merged(self.archive, self.span, self.base.first_segment)
        return self.merged != known

    def check(self, last: int) -> None:
        """Check the chain up to segment ``last``.

        Only a read can fail the check, because a listing may be stale or incomplete.

        Raises:
            ConfigError: no key decrypts an object.
            DamagedObjectError: an object is missing or altered.
        """
        archive, base = self.archive, self.base
        archive.header(f"{self.span}/bases/{base.id}", BaseHeader)
        parts = [f"parts/{base.id}/{numbered(n)}" for n in range(base.parts)]
        # Objects that were never read are read in this order, which finds a missing
        # encryption key early. One part tests the key of the whole base, whereas each
        # segment may be from another leader, with another key.
        paths = [*parts[:1], *(file.path for file in self.files(last)), *parts[1:]]
        listed = archive.bucket.stat(self.span, paths)
        self._remember(paths, listed)
        self._checks += 1

        def priority(path: str) -> tuple[bool, int]:
            """Sort missing and rewritten objects first, then by their last read."""
            is_unchanged = (
                path in listed and listed[path].version == self._versions[path]
            )
            return is_unchanged, self._last_read[path]

        budget = CHECK_BYTES
        for path in sorted(paths, key=priority):
            budget -= max(archive.check(f"{self.span}/{path}"), OBJECT_BYTES)
            self._last_read[path] = self._checks
            if path in listed:
                self._versions[path] = listed[path].version
            if budget <= 0:
                return

    def _remember(self, paths: list[str], listed: dict[str, Stat]) -> None:
        """Add the new objects, and forget those that have left the chain."""
        self._last_read = {path: self._last_read.get(path, 0) for path in paths}
        self._versions = {
            path: self._versions.get(path, stat.version)
            for path, stat in listed.items()
        }
        self.sizes = {
            path: max(self.sizes.get(path, 0), stat.size)
            for path, stat in listed.items()
        }
