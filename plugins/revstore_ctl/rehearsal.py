"""Has a server check a write without making it.

A put counts against the quota even in a branch that is not taken, and can raise the
NOSPACE alarm there. So deletions stand in for the puts.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from revstore import Compare, Delete, Put, errors
from revstore.client import AsyncClient
from revstore.client.raw import INT64_MAX
from revstore.errors import ApiError
from revstore_ctl.batches import is_too_large


async def fits(
    client: AsyncClient, keys: Sequence[bytes], more_bytes: int, *, guarded: bool
) -> bool:
    """Return True if the server's limits allow a transaction that writes ``keys``.

    ``more_bytes`` is the size of its values. ``guarded`` adds a comparison for each key.
    """
    first, *others = keys
    padded = Delete(start=first, end=first + bytes(max(more_bytes - len(first), 1)))
    deletions = [padded, *map(Delete, others)]
    try:
        if guarded:  # No key has this revision, and none takes more bytes.
            await client.txn([Compare.mod(k, "=", INT64_MAX) for k in keys], deletions)
        else:
            await client.txn([], [], deletions)
    except ApiError as error:
        if error == errors.TOO_MANY_OPS or is_too_large(error):
            return False
        if error != errors.PERMISSION_DENIED:  # The limits are checked first.
            raise
    return True


async def check_access(
    client: AsyncClient, writes: Iterable[tuple[bytes, int]]
) -> None:
    """Raise PERMISSION_DENIED unless the user may write each key with its lease."""
    leases = dict(writes)
    # Only a put has the permissions checked for all keys of a lease.
    puts = {lease: key for key, lease in leases.items() if lease}
    operations = [
        Put(key, b"", lease) if puts.get(lease) == key else Delete(key)
        for key, lease in leases.items()
    ]
    await client.txn([], [], operations)
