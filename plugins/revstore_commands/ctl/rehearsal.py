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
from revstore_commands.ctl.batches import is_too_large


async def fits(
    client: AsyncClient, keys: Sequence[bytes], more_bytes: int, *, guarded: bool
) -> bool:
    """Return True if the server's limits allow a transaction that writes ``keys``.

    ``more_bytes`` is the size of its values. ``guarded`` adds a comparison for each key.
    """
    first, *others = keys
    padding = bytes(max(more_bytes - len(first), 1))
    padded = [Delete(start=first, end=first + padding), *map(Delete, others)]
    # No key has this revision, and none takes more bytes.
    never = [Compare.mod(key, "=", INT64_MAX) for key in keys]
    # revstore checks the permissions before the size. A user who may not write the
    # padded range, but only the key, may still compare it.
    compared = [*never, Compare.value(first, "=", padding)]
    for guards, success, failure in (
        (never, padded, []) if guarded else ([], [], padded),
        (compared, list(map(Delete, keys)), []),
    ):
        try:
            await client.txn(guards, success, failure)
            break
        except ApiError as error:
            if error == errors.TOO_MANY_OPS or is_too_large(error):
                return False
            if error != errors.PERMISSION_DENIED:
                raise
    return True


async def check_access(client: AsyncClient, keys: Iterable[bytes]) -> None:
    """Raise PERMISSION_DENIED unless the user may write each key."""
    await client.txn([], [], list(map(Delete, keys)))


async def check_leases(
    client: AsyncClient, writes: Iterable[tuple[bytes, int]]
) -> None:
    """Raise PERMISSION_DENIED unless the user may attach each key to its lease.

    Only a put has that checked, so this is not for a dry run.
    """
    if keys := {lease: key for key, lease in writes if lease}:
        await client.txn([], [], [Put(key, b"", lease) for lease, key in keys.items()])
