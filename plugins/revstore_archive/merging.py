"""Merges small segments into larger files, so that a restore needs few downloads.

A *segment* is a numbered object with log entries; a busy leader uploads one each
second. As in an LSM tree, there are levels: up to ``FAN_IN`` segments become one file,
and up to ``FAN_IN`` of those become one again. No entry is dropped. Only the *chain* is
merged: the segments after the newest base backup (``chain.py``).

Invariants:

1. A file is deleted only after a larger one with all its entries has been read back.
2. Only segments below the *head* are merged: the number of a recent segment, which the
   leader stores in the bucket. Say that leader A stalls before it uploads segment 8. B
   is elected, uploads 8 to 100, and merges 1 to 60, which deletes segment 8. A wakes
   up, and its upload succeeds, although a taken name should have stopped it. But A then
   reads the head, which by this rule is above 60, and so learns of B.
3. A merge holds about ``MERGED_BYTES`` in memory at most.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from revstore.errors import ConfigError
from revstore_archive.backlog import without_logins
from revstore_archive.chain import Chain
from revstore_archive.downloads import prefetch
from revstore_archive.headers import SegmentBody, SegmentHeader
from revstore_archive.objects import DamagedObjectError
from revstore_archive.segment_files import (
    Segment,
    SegmentFile,
    list_singles,
    read_segment_file,
)

FAN_IN = 60
"""The most files in one merge. The first level skips runs of fewer than half that."""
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
        """The source files to delete, by the merged file that replaces them.

        The oldest merge comes first.
        """

    def find_leftovers(self) -> None:
        """Find the source files that an interrupted merge has not deleted."""
        chain = self._chain
        if not chain.merged:
            return
        singles = list_singles(chain.archive, chain.span, min(chain.merged).first)
        stored = [*singles, *chain.merged]
        last_merged = max(file.last for file in chain.merged)
        # ``files`` has the fewest files that cover the chain, so any other stored file
        # that one of them contains is redundant. No file contains itself.
        for file in chain.files(last_merged):
            if file not in chain.merged:
                continue
            if sources := [other for other in stored if file.contains(other)]:
                self._replaced[file] = sources

    def merge(self, head: int) -> bool:
        """Try one merge below segment number ``head``; return False if none is due.

        The source files stay until ``delete_replaced`` is called.
        """
        chain = self._chain
        if not (group := next(self._groups(chain.files(head - 1)), None)):
            return False
        segments: list[Segment] = []
        total = 0
        reads = prefetch(
            lambda file: read_segment_file(chain.archive, chain.span, file), group
        )
        for file, (header, body) in zip(group, reads, strict=True):
            segments.append((header, body))
            # The group was planned with ``chain.sizes``. For a file that another
            # process wrote, that may be only the compressed size. If the group turns
            # out to be too large, stop (invariant 3). The next attempt plans with the
            # corrected sizes.
            size = sum(map(len, body.requests)) + ENTRY_BYTES * len(body.requests)
            size = max(size, chain.sizes.get(file.path, 0))
            chain.sizes[file.path] = size
            total += size
            if total > MERGED_BYTES:
                return True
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
        for run in self._full_runs(files, file_segments_max=1):
            if len(run) > 1 and _segment_count(run) >= FAN_IN // 2:
                yield run
        # The second merges the results, with any singles that are left between them.
        # The singles after the last merged file still wait for the first level.
        merged_end = max(
            (n + 1 for n, file in enumerate(files) if file.segments > 1), default=0
        )
        for run in self._full_runs(files[:merged_end], file_segments_max=FAN_IN):
            if len(run) > 1 and _segment_count(run) > FAN_IN:
                yield run

    def _full_runs(
        self, files: list[SegmentFile], file_segments_max: int
    ) -> Iterator[list[SegmentFile]]:
        """Split the files into runs of neighbors, and yield those that cannot grow.

        A run ends at ``FAN_IN`` files, at ``MERGED_BYTES``, or before a file of a
        higher level, which has more than ``file_segments_max`` segments and joins no
        run. The last, open run is left out: merging it now would mean merging it again
        later.
        """
        run: list[SegmentFile] = []
        total = 0
        for file in files:
            size = self._chain.sizes.get(file.path, 0)
            is_higher_level = file.segments > file_segments_max
            if is_higher_level or total + size > MERGED_BYTES:
                yield run
                run, total = [], 0
            if not is_higher_level:
                run.append(file)
                total += size
            if len(run) == FAN_IN:
                yield run
                run, total = [], 0

    def _join(self, segments: list[Segment]) -> tuple[SegmentHeader, SegmentBody]:
        """Concatenate the contents of files, and skip repeated entries.

        Files can overlap if two leaders have merged different ranges.
        """
        joined = SegmentBody([], [], [], [])
        headers = [header for header, _ in segments]
        first_index = headers[0].first_index
        for header, body in segments:
            done = len(joined.terms)
            next_index = first_index + done
            skip = next_index - header.first_index  # The entries that we have already.
            if skip < 0:
                problem = f"has no entry {next_index}"
                raise self._chain.archive.damaged(self._chain.span, problem)
            joined.terms.extend(body.terms[skip:])
            joined.times_us.extend(body.times_us[skip:])
            # Older releases uploaded logins, with their auth tokens. Do not copy those.
            joined.requests.extend(without_logins(body.requests[skip:]))
            joined.late.extend(done + n - skip for n in body.late if n >= skip)
        last = replace(
            headers[-1],
            first_index=first_index,
            # Only older releases read this field. It must cover all the entries.
            has_etcd_rules=any(header.has_etcd_rules for header in headers),
        )
        return last, joined

    def delete_replaced(self) -> None:
        """Read back each merged file, and then delete its sources (invariant 1)."""
        chain = self._chain
        for file, replaced in list(self._replaced.items()):
            try:
                chain.archive.check(f"{chain.span}/{file.path}")
            except (ConfigError, DamagedObjectError):
                # Keep the sources. The next check of the chain reports the damage.
                replaced = []
            names_by_folder: dict[str, list[str]] = {}
            for path in sorted(source.path for source in replaced):
                folder, _, name = path.partition("/")
                names_by_folder.setdefault(folder, []).append(name)
            for folder, names in names_by_folder.items():
                chain.archive.bucket.delete(f"{chain.span}/{folder}", names)
            del self._replaced[file]


def _segment_count(run: list[SegmentFile]) -> int:
    return run[-1].last - run[0].first + 1
