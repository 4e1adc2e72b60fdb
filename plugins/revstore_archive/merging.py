"""Merges a chain's small segments in two levels, so that a restore needs few requests.

Invariants:

1. An object is deleted only after a larger one with all its entries has been read back.
2. Only segments before the span's head are merged. A writer that creates a segment
   under a freed name can therefore tell from the head that it has been overtaken.
3. A merge holds about ``MERGED_BYTES`` at most.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby

import msgspec
from msgspec.structs import replace

from revstore.errors import ConfigError
from revstore_archive.chain import Chain
from revstore_archive.downloads import prefetch
from revstore_archive.objects import (
    DamagedObjectError,
    SegmentBody,
    SegmentHeader,
    without_tokens,
)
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


class Merger:
    """Every method raises StorageError, and ConfigError for a missing key."""

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._replaced: dict[SegmentFile, list[SegmentFile]] = {}
        """The objects to delete, by the file that has their entries; oldest first."""

    def find_leftovers(self) -> None:
        """Note the objects that an interrupted merge has not deleted."""
        chain = self._chain
        if not chain.merged:
            return
        singles = list_singles(chain.archive, chain.span, min(chain.merged).first)
        stored = [*singles, *chain.merged]
        for file in chain.files(max(file.last for file in chain.merged)):
            if file in chain.merged and (found := list(filter(file.contains, stored))):
                self._replaced[file] = found

    def merge(self, head: int) -> bool:
        """Try one merge; return False if none is due."""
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
                return True  # With the true sizes, the next attempt chooses better.
        merged = SegmentFile(group[0].first, group[-1].last)
        header, body = self._join(segments)
        name, data = f"{chain.span}/{merged.path}", msgspec.msgpack.encode(body)
        chain.archive.write(name, header, data)
        chain.merged = {*chain.merged.difference(group), merged}
        chain.sizes[merged.path] = total
        self._replaced[merged] = group
        return True

    def _groups(self, files: list[SegmentFile]) -> Iterator[list[SegmentFile]]:
        """Yield the runs that are full and worth a merge, the first level's first."""
        merged_end = max(
            (n + 1 for n, p in enumerate(files) if p.segments > 1), default=0
        )
        levels = (files, 1, FAN_IN // 2), (files[:merged_end], FAN_IN, FAN_IN + 1)
        for candidates, each_max, total_min in levels:
            for run in self._full_runs(candidates, each_max):
                if len(run) > 1 and run[-1].last - run[0].first + 1 >= total_min:
                    yield run

    def _full_runs(
        self, files: list[SegmentFile], each_max: int
    ) -> Iterator[list[SegmentFile]]:
        """Yield the runs of small files to which no other file can be added."""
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
        joined, first_index = SegmentBody([], [], [], []), segments[0][0].first_index
        for header, body in segments:
            done = len(joined.terms)
            skip = first_index + done - header.first_index
            if skip < 0:
                problem = f"has no entry {first_index + done}"
                raise self._chain.archive.damaged(self._chain.span, problem)
            joined.terms.extend(body.terms[skip:])
            joined.times_us.extend(body.times_us[skip:])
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
            except (ConfigError, DamagedObjectError):  # The next check reports it.
                replaced = []
            paths = sorted(each.path.partition("/") for each in replaced)
            for folder, own in groupby(paths, lambda path: path[0]):
                names = [path[2] for path in own]
                chain.archive.bucket.delete(f"{chain.span}/{folder}", names)
            del self._replaced[file]
