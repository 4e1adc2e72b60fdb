"""Records the store that a data directory is a cache of.

A copy of a store has the same cluster ID, so a directory can be moved between the two.
If it then has entries that the store lacks, that does not show that the store lost them.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from revstore.errors import ConfigError, StorageError
from revstore.interfaces.external_log import ExternalLog, find_loss
from revstore_member.replica.startup.datadir import write_file

FILE = "origin.json"


class Origin(msgspec.Struct, frozen=True):
    """The store in which the directory's last entries were committed."""

    cluster_id: int
    address: str
    """See ``ExternalLog.address``."""


def read_origin(data_dir: Path) -> Origin | None:
    """Return the recorded origin, or None if it is missing or unreadable."""
    try:
        return msgspec.json.decode((data_dir / FILE).read_bytes(), type=Origin)
    except (OSError, ValueError):
        return None


def adopt(
    data_dir: Path, cluster_id: int, index: int, term: int, log: ExternalLog
) -> None:
    """Make ``log`` the origin of a directory whose last entry has this position.

    Raises:
        ConfigError: the directory is from elsewhere, and the log contradicts it.
        StorageError, and the log's errors.
    """
    recorded, origin = read_origin(data_dir), Origin(cluster_id, log.address())
    if recorded == origin or not origin.address:
        return
    if recorded is not None:
        head, batches = log.read(index, 1)
        if head is not None and (loss := find_loss(index, term, head, batches)):
            raise ConfigError(
                f"data directory {data_dir} belongs to {recorded.address}, and does not "
                f"match {origin.address}: {loss}; this member has {index} entries. If "
                "one is a copy of the other, use an empty directory. If the database "
                "was restored, it has lost acknowledged writes: keep every member's "
                "data directory, and see 'Recover lost writes' in docs/postgres.md"
            )
    try:
        write_file(data_dir / FILE, msgspec.json.encode(origin) + b"\n")
    except OSError as exc:
        raise StorageError(f"cannot write {data_dir / FILE}: {exc}") from exc
