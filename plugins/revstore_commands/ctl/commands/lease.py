"""``revstore ctl lease``."""

from __future__ import annotations

import asyncio

import click

from revstore.cli import output
from revstore_commands.ctl.commands.session import Session, command, display
from revstore_commands.ctl.commands.values import (
    decode,
    id_argument,
    parse_id,
    ttl_seconds,
)


@click.group()
def lease() -> None:
    """Grant, renew, inspect and revoke leases."""


@command(lease, "grant")
@click.argument("ttl", type=ttl_seconds)
@click.option("--id", "id_text", default="0", help="Hexadecimal ID (default: any).")
async def grant(session: Session, ttl: int, id_text: str) -> None:
    """Grant a lease with a time to live of TTL: seconds, or a duration such as 5m."""
    granted = await session.client.lease(ttl, lease_id=parse_id(id_text))
    session.print(
        {"id": f"{granted.id:x}", "ttl": granted.ttl_s},
        f"lease {granted.id:016x} granted with TTL({granted.ttl_s}s)",
    )


@command(lease, "revoke")
@id_argument("lease_id")
async def revoke(session: Session, lease_id: int) -> None:
    """Revoke a lease and delete its keys."""
    await session.client.revoke(lease_id)
    session.print({"id": f"{lease_id:x}"}, f"lease {lease_id:016x} revoked")


@command(lease, "timetolive")
@id_argument("lease_id")
@click.option("--keys", is_flag=True, help="Print the attached keys.")
async def timetolive(session: Session, lease_id: int, keys: bool) -> int:
    """Show a lease's remaining time; exit code 1 if it has expired."""
    info = await session.client.time_to_live(lease_id, keys=keys)
    attached = [decode(key) for key in info.keys]
    expired = info.ttl_s < 0
    text = f"lease {lease_id:016x} already expired"
    if not expired:
        text = (
            f"lease {lease_id:016x} granted with TTL({info.granted_ttl_s}s), "
            f"remaining({info.ttl_s}s)"
        )
        if keys:
            text += f", attached keys([{' '.join(map(display, info.keys))}])"
    document = {
        "id": f"{lease_id:x}",
        "ttl": info.ttl_s,
        "granted_ttl": info.granted_ttl_s,
        "keys": attached,
    }
    session.print(document, text)
    return output.FAILURE if expired else output.OK


@command(lease, "list")
async def list_leases(session: Session) -> None:
    """List all leases."""
    ids = [f"{lease_id:x}" for lease_id in await session.client.leases()]
    text = "\n".join(
        [f"found {len(ids)} leases", *(f"{hex_id:>016}" for hex_id in ids)]
    )
    session.print({"leases": ids}, text)


@command(lease, "keep-alive", unbounded=True)
@id_argument("lease_id")
@click.option("--once", is_flag=True, help="Renew once and exit.")
async def keep_alive(session: Session, lease_id: int, once: bool) -> int:
    """Keep a lease alive indefinitely, failing over between members."""
    while ttl_s := await session.client.keep_alive(lease_id):
        session.print(
            {"id": f"{lease_id:x}", "ttl": ttl_s},
            f"lease {lease_id:016x} keepalived with TTL({ttl_s})",
        )
        if once:
            return output.OK
        await asyncio.sleep(ttl_s / 3)
    output.error(f"lease {lease_id:016x} expired or revoked")
    return output.FAILURE
