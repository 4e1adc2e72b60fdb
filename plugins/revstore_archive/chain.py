"""The objects that a restore of the newest state needs, as their writer sees them."""

from __future__ import annotations

from revstore_archive.objects import Archive, BaseHeader, numbered
from revstore_archive.segment_files import SegmentFile, cover, list_merged

CHECK_BYTES = 16 << 20
OBJECT_BYTES = 64 << 10
"""The least that an object counts for, which bounds the number of requests."""


class Chain:
    """A base and the segments after it. Every method raises StorageError."""

    def __init__(self, archive: Archive, span: str, base: BaseHeader) -> None:
        self.archive, self.span, self.base = archive, span, base
        self.merged = list_merged(archive, span, base.first_segment)
        self.sizes: dict[str, int] = {}
        """Lower bounds for the uncompressed sizes, by path."""
        self._versions: dict[str, str] = {}
        self._read_in: dict[str, int] = {}
        """The check that has last read each path."""
        self._checks = 0

    def files(self, last: int) -> list[SegmentFile]:
        return list(cover(self.merged, self.base.first_segment, last))

    def reload(self) -> bool:
        """Look for another writer's merges; return whether there were any."""
        known = self.merged
        self.merged = list_merged(self.archive, self.span, self.base.first_segment)
        return self.merged != known

    def check(self, last: int) -> None:
        """List the objects up to segment ``last``, and read ``CHECK_BYTES`` of them.

        A listing only points to the objects to read first. The others are read in turn.

        Raises:
            ConfigError: no key decrypts an object.
            DamagedObjectError: an object is missing or altered.
        """
        archive, base = self.archive, self.base
        archive.header(f"{self.span}/bases/{base.id}", BaseHeader)
        parts = [f"parts/{base.id}/{numbered(n)}" for n in range(base.parts)]
        # The parts have one key, so one of them goes ahead of the segments.
        paths = [*parts[:1], *(file.path for file in self.files(last)), *parts[1:]]
        listed = archive.bucket.stat(self.span, paths)
        found = {path: stat.version for path, stat in listed.items()}
        self._versions = known = {p: self._versions.get(p, v) for p, v in found.items()}
        self._read_in = read_in = {p: self._read_in.get(p, 0) for p in paths}
        self.sizes = {p: max(self.sizes.get(p, 0), s.size) for p, s in listed.items()}
        self._checks += 1
        paths.sort(key=lambda p: (p in found and found[p] == known[p], read_in[p]))
        budget = CHECK_BYTES
        for path in paths:
            budget -= max(archive.check(f"{self.span}/{path}"), OBJECT_BYTES)
            read_in[path] = self._checks
            if path in found:
                known[path] = found[path]
            if budget <= 0:
                return
