"""Merges small segments into larger files, so that a restore needs few requests.

A *segment* is a numbered object with log entries; a busy leader uploads one each
second. As in an LSM tree, there are levels: up to ``FAN_IN`` segments become one file,
and up to ``FAN_IN`` of those become one again. No entry is dropped. Only the *chain* is
merged: the segments after the newest base backup (``chain.py``).

Invariants:

1. A file is deleted only after a larger one with all its entries has been read back.
2. Only segments below the *head*, the object with a recent segment's number, are merged.
   Deleting a segment frees its name, so a deposed leader's conditional write could
   succeed there. It then sees from the head that it has been overtaken.
3. A merge holds about ``MERGED_BYTES`` in memory at most.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby

import msgspec
from msgspec.structs import replace

from revstore.errors import ConfigError
from revstore_archive.chain import Chain
from revstore_archive.downloads import prefetch
from revstore_archive.headers import SegmentBody, SegmentHeader, without_tokens
from revstore_archive.objects import DamagedObjectError
from revstore_archive.segment_files import (
    Segment,
    SegmentFile,
    list_singles,
    read_segment_file,
)

FAN_IN = 60
"""The most objects in one merge. The first level needs half as many to be worth it."""
MERGED_BYTES = 8 << 20
ENTRY_BYTES = 12
"""An estimate of the encoded size of an entry's term and time."""


class Merger:
    """Merges one chain.

    Every method can raise StorageError, and ConfigError if the encryption key is missing
    or wrong.
    """

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._replaced: dict[SegmentFile, list[SegmentFile]] = {}
        """The objects to delete, by the file that has their entries; oldest first."""

    def find_leftovers(self) -> None:
        """Find the source files that an interrupted merge has not deleted."""
        chain = self._chain
        if not chain.merged:
            return
        singles = list_singles(chain.archive, chain.span, min(chain.merged).first)
        stored = [*singles, *chain.merged]
        for file in chain.files(max(file.last for file in chain.merged)):
            if file in chain.merged and (found := list(filter(file.contains, stored))):
                self._replaced[file] = found

    def merge(self, head: int) -> bool:
        """Try one merge below segment number ``head``; return False if none is due."""
        chain = self._chain
        if not (group := next(self._groups(chain.files(head - 1)), None)):
            return False
        segments: list[Segment] = []
        total = 0
        reads = prefetch(
            lambda p: read_segment_file(chain.archive, chain.span, p), group
        )
        for file, segment in zip(group, reads, strict=True):
            segments.append(segment)
            requests = segment[1].requests
            size = sum(map(len, requests)) + ENTRY_BYTES * len(requests)
            chain.sizes[file.path] = size = max(size, chain.sizes.get(file.path, 0))
            if (total := total + size) > MERGED_BYTES:
                return True  # The next attempt plans with the true sizes.
        merged = SegmentFile(group[0].first, group[-1].last)
        header, body = self._join(segments)
        name, data = f"{chain.span}/{merged.path}", msgspec.msgpack.encode(body)
        chain.archive.write(name, header, data)
        chain.merged = {*chain.merged.difference(group), merged}
        chain.sizes[merged.path] = total
        self._replaced[merged] = group
        return True

    def _groups(self, files: list[SegmentFile]) -> Iterator[list[SegmentFile]]:
        """Yield the runs of files that are worth a merge, first level first."""
        # The first level merges single segments.
        for run in self._full_runs(files, each_max=1):
            if len(run) > 1 and _segment_count(run) >= FAN_IN // 2:
                yield run
        # The second merges the results, with any singles that are left between them.
        # The singles after the last merged file still wait for the first level.
        merged_end = max(
            (n + 1 for n, file in enumerate(files) if file.segments > 1), default=0
        )
        for run in self._full_runs(files[:merged_end], each_max=FAN_IN):
            if len(run) > 1 and _segment_count(run) > FAN_IN:
                yield run

    def _full_runs(
        self, files: list[SegmentFile], each_max: int
    ) -> Iterator[list[SegmentFile]]:
        """Yield the runs of files with at most ``each_max`` segments that cannot grow.

        The last, open run is left out: merging it now would mean merging it again
        later.
        """
        run: list[SegmentFile] = []
        total = 0
        for file in files:
            size = self._chain.sizes.get(file.path, 0)
            if file.segments > each_max or total + size > MERGED_BYTES:
                yield run
                run, total = [], 0
            if file.segments <= each_max:
                run.append(file)
                total += size
            if len(run) == FAN_IN:
                yield run
                run, total = [], 0

    def _join(self, segments: list[Segment]) -> tuple[SegmentHeader, SegmentBody]:
        """Concatenate segments, without repeats: two leaders' merges may overlap."""
        joined = SegmentBody([], [], [], [])
        first_index = segments[0][0].first_index
        for header, body in segments:
            done = len(joined.terms)
            skip = first_index + done - header.first_index
            if skip < 0:
                problem = f"has no entry {first_index + done}"
                raise self._chain.archive.damaged(self._chain.span, problem)
            joined.terms.extend(body.terms[skip:])
            joined.times_us.extend(body.times_us[skip:])
            # Older segments may still have logins, with their tokens.
            joined.requests.extend(without_tokens(body.requests[skip:]))
            joined.late.extend(done + n - skip for n in body.late if n >= skip)
        last = replace(
            segments[-1][0],
            first_index=first_index,
            has_etcd_rules=any(header.has_etcd_rules for header, _ in segments),
        )
        return last, joined

    def delete_replaced(self) -> None:
        """Delete what has been merged (invariant 1)."""
        chain = self._chain
        for file, replaced in list(self._replaced.items()):
            try:
                chain.archive.check(f"{chain.span}/{file.path}")
            except (ConfigError, DamagedObjectError):
                # Keep the sources. The next check of the chain reports the damage.
                replaced = []
            paths = sorted(each.path.partition("/") for each in replaced)
            for folder, own in groupby(paths, lambda path: path[0]):
                names = [path[2] for path in own]
                chain.archive.bucket.delete(f"{chain.span}/{folder}", names)
            del self._replaced[file]


def _segment_count(run: list[SegmentFile]) -> int:
    return run[-1].last - run[0].first + 1
