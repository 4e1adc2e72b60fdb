"""Reads a log without changing it, and continues after damage."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from revstore.errors import StorageError
from revstore.interfaces.inspection import LogInspection
from revstore.interfaces.plugin_tools import damaged
from revstore.interfaces.wal import WalRecovery
from revstore.types import Entry
from revstore_wal.decode import FrameError, MalformedError, read_entry, read_frame
from revstore_wal.encode import ENTRY
from revstore_wal.files import OsFiles
from revstore_wal.index import LogIndex
from revstore_wal.options import SegmentOptions
from revstore_wal.scan import Scanner, find_header
from revstore_wal.segments import find_segments, list_segments, read_witness


class _ReadOnlyFiles(OsFiles):
    def open(self, path: Path, create: bool = False) -> int:
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)


class SegmentInspection(LogInspection):
    """The segments in a directory."""

    def __init__(self, directory: Path, options: SegmentOptions) -> None:
        self._directory = directory
        self._options = options
        self._files = _ReadOnlyFiles()

    def recovery(self) -> WalRecovery:
        """See ``LogInspection.recovery``."""
        files, directory = self._files, self._directory
        try:
            witness = read_witness(files, directory)
            segments = list_segments(files, directory, witness)
            if not segments:
                raise damaged(directory, "has no log files")
            scanner = Scanner(files, directory, LogIndex(0), self._options, witness)
            return scanner.recovery(scanner.run(segments))
        except OSError as exc:
            raise damaged(directory, f"cannot be read: {exc}") from exc

    def entries(self) -> Iterator[Entry]:
        """See ``LogInspection.entries``."""
        try:
            for segment in find_segments(self._files, self._directory):
                yield from _entries((self._directory / segment.name).read_bytes())
        except OSError as exc:
            raise StorageError(f"{self._directory} cannot be read: {exc}") from exc

    def close(self) -> None:
        """Do nothing: no file stays open."""


def _entries(data: bytes) -> Iterator[Entry]:
    offset = crc = 0
    while True:
        try:
            frame = read_frame(data, offset, len(data), crc)
        except FrameError:
            # A batch header repeats the running checksum, so reading can resume there.
            found = find_header(data, offset, len(data))
            if found is None:
                return
            offset = found.offset
            continue
        if frame.kind == ENTRY:
            with suppress(MalformedError):
                yield read_entry(frame.data)
        offset, crc = frame.end, frame.crc
