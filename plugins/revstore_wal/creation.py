"""Creates segments under a temporary name, and renames them into place.

Cleanup and deduplication jobs may delete or replace the temporary file at any moment.
So a segment receives entries only after it was checked under its final name.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from pathlib import Path

from revstore.errors import StorageError
from revstore.types import HardState, SnapshotMeta
from revstore_wal.encode import encode_preamble
from revstore_wal.files import Files, NamedFiles
from revstore_wal.segments import PREPARED_NAME, Segment

ATTEMPTS = 3


def create_segment(
    files: Files, path: Path, preamble: bytes, size: int, prepared: int | None = None
) -> int:
    """Create a segment from ``prepared`` or a new file, and return its handle.

    This takes over ``prepared``. The caller must sync the directory.
    """
    for _ in range(ATTEMPTS):
        handle, prepared = prepared, None
        if handle is None:
            try:
                handle = preallocate_segment(files, path.parent, size)
            except FileExistsError:
                continue
        with ExitStack() as cleanup:
            cleanup.callback(files.close, handle)
            if _publish(files, handle, path, preamble, size):
                cleanup.pop_all()
                return handle
    raise StorageError(
        f"cannot create {path}: another program keeps changing {PREPARED_NAME}; "
        f"keep other programs out of {path.parent}, and restart"
    )


def _publish(files: Files, handle: int, path: Path, preamble: bytes, size: int) -> bool:
    """Sync the preamble and rename the file; return False if the file was lost."""
    temporary = path.with_name(PREPARED_NAME)
    files.pwrite(handle, preamble, 0)
    files.fdatasync(handle)
    synced = _identify(files, handle)

    def is_at(name: Path) -> bool:
        # A rename may change the inode number (mergerfs), or break fstat on the open
        # file (WSL's Windows drives), so either view of the handle will do.
        found = _identify(files, name)
        return (
            found is not None
            and (found == synced or _is_whole(files, handle, found, size))
            and files.read(handle, len(preamble), 0) == preamble
        )

    # Once renamed, a foreign file could survive a crash.
    if not (is_at(temporary) and _is_whole(files, handle, synced, size)):
        return False
    try:
        files.rename(temporary, path)
    except FileNotFoundError:
        return False
    if is_at(path):
        return True
    with suppress(FileNotFoundError):
        files.remove(path)
    files.fsync_dir(path.parent)
    return False


def _identify(files: Files, file: Path | int) -> object | None:
    """Return a file's identity; all are the same if ``files`` cannot tell."""
    return files.identify(file) if isinstance(files, NamedFiles) else ()


def _is_whole(files: Files, handle: int, identity: object, size: int) -> bool:
    """Return True if the open file has this identity and its full length."""
    return _identify(files, handle) == identity and files.size(handle) >= size


def preallocate_segment(files: Files, directory: Path, segment_bytes: int) -> int:
    """Create a preallocated file with a temporary name."""
    path = directory / PREPARED_NAME
    if PREPARED_NAME in files.listdir(directory):
        with suppress(FileNotFoundError):
            files.remove(path)  # Left over from a crash, or not ours.
    handle = files.open(path, create=True)
    try:
        files.fallocate(handle, segment_bytes)
    except OSError:
        files.close(handle)
        with suppress(OSError):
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
    files.fsync_dir(directory)
    return segment
