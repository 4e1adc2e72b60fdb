"""Grants the leases that replace those in an import file.

A new lease's ID is a hash of the old ID, the TTL and the file's leased keys. So keys that
shared a lease share the new one, even if an interrupted import is run again, and nothing
must be remembered. Another file that uses the same ID gets another lease.
"""

from __future__ import annotations

import asyncio
from hashlib import blake2b

from revstore import errors
from revstore.client import AsyncClient
from revstore.errors import ApiError
from revstore_commands.ctl.transfer.records import Record


async def with_new_leases(
    client: AsyncClient, batch: list[Record], file_digest: bytes
) -> list[Record]:
    """Return the records with their new leases, which have just been granted or renewed."""
    batch = [r._replace(lease=_new_id(r, file_digest)) if r.lease else r for r in batch]
    ttls = {record.lease: record.ttl_s or 0 for record in batch if record.lease}
    calls = (_grant(client, lease, ttl_s) for lease, ttl_s in ttls.items())
    for result in await asyncio.gather(*calls, return_exceptions=True):
        if result is not None:
            raise result
    return batch


def _new_id(record: Record, file_digest: bytes) -> int:
    lease = f"{record.lease} {record.ttl_s}".encode()
    digest = blake2b(file_digest + lease, digest_size=8).digest()
    return int.from_bytes(digest) >> 2 | 1 << 62  # Positive, and never 0.


async def _grant(client: AsyncClient, lease: int, ttl_s: int) -> None:
    try:
        await client.lease(ttl_s, lease_id=lease)
    except ApiError as error:
        if error != errors.LEASE_EXIST:
            raise
        await client.keep_alive(lease)
