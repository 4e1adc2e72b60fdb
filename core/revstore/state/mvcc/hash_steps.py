"""Incremental whole-store hashes."""

from __future__ import annotations

import google_crc32c

from revstore.common.steps import Steps
from revstore.interfaces.backend import Snapshot
from revstore.state.mvcc.checked_view import checked_view
from revstore.state.mvcc.hashing import HashJob, HashResult
from revstore.state.mvcc.layers import PAGE_ROWS
from revstore.state.mvcc.tables import KEYSPACES, META

HASH_ROWS = 128
"""Changes per HashKV step. Kept small because each replaced row needs a search."""


def hash_kv(job: HashJob) -> Steps[HashResult]:
    """Compute HashKV, closing the job even on error. Raises: StorageError."""
    try:
        while not job.step(HASH_ROWS):
            yield
        return job.result
    finally:
        job.close()


def hash_rows(snapshot: Snapshot) -> Steps[int]:
    """Compute a CRC-32C of all rows, and close the view. Raises: StorageError."""
    crc = 0
    with snapshot:
        view = checked_view(snapshot)
        for keyspace in KEYSPACES:
            if keyspace == META:
                # META holds the applied index, which can differ for identical data.
                continue
            crc = google_crc32c.extend(crc, keyspace.encode())
            for rows in view.scan(keyspace, b"", None, chunk=PAGE_ROWS):
                data = b"".join(part for row in rows for part in row)
                crc = google_crc32c.extend(crc, data)
                yield
    return int(crc)
