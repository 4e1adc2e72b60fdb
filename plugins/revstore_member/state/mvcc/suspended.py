"""A stand-in read view for a store whose backend is being replaced.

Invariants:

1. The backend is not read, because its contents are incomplete.
2. The cluster, alarm and auth keyspaces are kept in memory, because the member still
   communicates with its peers. All other reads fail with INSTALLING.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence

from revstore import errors
from revstore.interfaces.backend import Pair, Snapshot
from revstore_member.state.mvcc.rows.system import SystemTables
from revstore_member.state.mvcc.tables import ALARM, AUTH, CLUSTER

CACHED_KEYSPACES = (CLUSTER, ALARM, AUTH)


class SuspendedSnapshot(Snapshot):
    """An in-memory copy of ``CACHED_KEYSPACES``."""

    def __init__(self, system: SystemTables) -> None:
        self._rows = {name: system.scan(name) for name in CACHED_KEYSPACES}
        self._values = {name: dict(rows) for name, rows in self._rows.items()}

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Snapshot``. Raises: ApiError."""
        values = self._values.get(keyspace)
        if values is None:
            raise errors.INSTALLING.fresh()
        return values.get(key)

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot``. Raises: ApiError."""
        return [self.get(keyspace, key) for key in keys]

    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        """See ``Snapshot``. Raises: ApiError."""
        rows = self._rows.get(keyspace)
        if rows is None:
            raise errors.INSTALLING.fresh()
        keys = [key for key, _ in rows]
        end = len(rows) if hi is None else bisect_left(keys, hi)
        selected = rows[bisect_left(keys, lo) : end]
        if reverse:
            selected.reverse()
        if limit:
            del selected[limit:]
        return iter(
            [selected[at : at + chunk] for at in range(0, len(selected), chunk)]
        )

    def close(self) -> None:
        """See ``Snapshot``."""
