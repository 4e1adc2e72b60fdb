"""Creates segments under a temporary name, and renames them into place.

Cleanup and deduplication jobs may delete or replace the temporary file at any moment.
So a segment receives entries only after it was reopened and checked by its final name.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from pathlib import Path

from revstore.errors import StorageError
from revstore.types import HardState, SnapshotMeta
from revstore_wal.encode import encode_preamble
from revstore_wal.files import Files
from revstore_wal.segments import PREPARED_NAME, Segment

ATTEMPTS = 3


def create_segment(
    files: Files, path: Path, preamble: bytes, size: int, prepared: int | None = None
) -> int:
    """Durably create and open a segment; this uses and closes ``prepared``, if given."""
    directory = path.parent
    for _ in range(ATTEMPTS):
        handle, prepared = prepared, None
        with suppress(FileNotFoundError, FileExistsError):
            if handle is None:
                handle = preallocate_segment(files, directory, size)
            try:
                files.pwrite(handle, preamble, 0)
                files.fdatasync(handle)
            finally:
                files.close(handle)
            files.rename(directory / PREPARED_NAME, path)
            files.fsync_dir(directory)
            if (handle := _reopen(files, path, preamble, size)) is not None:
                return handle
            files.remove(path)
            files.fsync_dir(directory)
    raise StorageError(
        f"cannot create {path}: another program deleted or changed {PREPARED_NAME} "
        f"or its directory; keep other programs out of {directory}, and restart"
    )


def _reopen(files: Files, path: Path, preamble: bytes, size: int) -> int | None:
    """Open a new segment, or return None if it is not the one that we wrote."""
    with suppress(FileNotFoundError), ExitStack() as cleanup:
        handle = files.open(path)
        cleanup.callback(files.close, handle)
        start = files.read(handle, len(preamble), 0)
        if start == preamble and files.size(handle) >= size:
            cleanup.pop_all()
            return handle
    return None


def preallocate_segment(files: Files, directory: Path, segment_bytes: int) -> int:
    """Create a preallocated file with a temporary name."""
    path = directory / PREPARED_NAME
    if PREPARED_NAME in files.listdir(directory):
        files.remove(path)  # Left over from a crash.
    handle = files.open(path, create=True)
    try:
        files.fallocate(handle, segment_bytes)
    except OSError:
        files.close(handle)
        files.remove(path)
        raise
    return handle


def make_durable_dir(files: Files, directory: Path) -> None:
    """Create a directory and its parents durably."""
    try:
        files.make_dir(directory)
    except FileNotFoundError:
        make_durable_dir(files, directory.parent)
        files.make_dir(directory)
    files.fsync_dir(directory.parent)


def create_log(
    files: Files, directory: Path, metadata: bytes, segment_bytes: int
) -> Segment:
    segment = Segment(0, 0)
    preamble, _ = encode_preamble(0, metadata, HardState(), SnapshotMeta())
    path = directory / segment.name
    files.close(create_segment(files, path, preamble, segment_bytes))
    return segment
