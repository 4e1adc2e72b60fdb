"""Makes ``revstore restore`` and ``revstore migrate`` refuse a damaged source.

Both give the rows new checksums as they copy them, so damage that they took over could
never be found again. They therefore apply the same tests as ``revstore check`` first.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from revstore.common.damage import ADVICE
from revstore.errors import CorruptionError
from revstore.interfaces.layer import Layer
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.check import check
from revstore_member.backup import schema
from revstore_member.backup.file import (
    Database,
    Progress,
    is_bare,
    may_be_backup,
    open_own_snapshot,
    open_snapshot,
)
from revstore_member.replica.startup.stopped_member import SourceOptions


@contextmanager
def intact_backup(
    file: Path,
    *,
    may_lack_checksum: bool,
    progress: Progress,
    layers: Layer | None = None,
) -> Iterator[Database]:
    """Open a backup, and check all but its keys. Raises: StorageError.

    The caller checks those by loading them. ``may_lack_checksum`` allows a database file
    that was copied from an etcd directory, and so has no SHA-256 at its end. ``layers``
    are for a temporary file that this process has written through them.
    """
    if layers is not None:
        with open_own_snapshot(file, layers) as own:
            yield own
        return
    is_unverified = is_bare(file)
    if not may_be_backup(file) or (is_unverified and not may_lack_checksum):
        # Opening it strictly fails, with an error that says what the file is instead.
        open_snapshot(file).close()
    with (
        advising_salvage(file),
        open_snapshot(file, skip_hash_check=is_unverified, progress=progress) as backup,
    ):
        check_small_buckets(backup)
        yield backup


def check_small_buckets(database: Database) -> None:
    """Read all buckets but ``key``, even those that no store needs.

    Raises: CorruptionError.
    """
    for bucket in database.buckets:
        if bucket != schema.KEY:
            deque(database.batches(bucket), maxlen=0)


@contextmanager
def advising_salvage(path: Path) -> Iterator[None]:
    """Make a CorruptionError about ``path`` recommend ``revstore check --salvage``."""
    try:
        yield
    except CorruptionError as exc:
        problem = f"{exc}".removesuffix(f"; {ADVICE}")
        exc.args = (f"{problem}\n{_advice(path)}",)
        raise


def check_directory(path: Path, options: SourceOptions, plugins: PluginManager) -> None:
    """Raise CorruptionError unless a stopped member's directory is intact."""
    if problems := check(path, plugins, options).problems:
        more = f" (and {len(problems) - 1} more problems)" if problems[1:] else ""
        raise CorruptionError(f"{problems[0]}{more}\n{_advice(path)}")


def _advice(path: Path) -> str:
    return f"to save what is readable, run 'revstore check {path} --salvage NEW_DIR'"
