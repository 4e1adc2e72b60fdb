"""``revstore ctl member`` and ``move-leader``."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import click
import msgspec

from revstore.cli import output
from revstore.client import Member
from revstore.client.raw import MEMBER_LIST, preferred_urls
from revstore.errors import UsageError
from revstore.proto.rpc_pb2 import MemberListRequest
from revstore_commands.ctl.commands import simple
from revstore_commands.ctl.commands.session import Session, command, display
from revstore_commands.ctl.commands.values import id_argument


def _fields(member: Member) -> dict[str, Any]:
    return msgspec.structs.asdict(member) | {"id": f"{member.id:x}"}


def _urls(flag_values: Sequence[str]) -> list[str]:
    urls = [
        url.strip().rstrip("/")
        for text in flag_values
        for url in text.split(",")
        if url.strip()
    ]
    if not urls:
        raise UsageError("--peer-urls=http://HOST:PORT is required")
    return urls


async def _simple_line(session: Session, change: str) -> Callable[[int], str]:
    """Return a formatter for etcdctl's report of a change; call before the change."""
    cluster_id = 0
    if session.as_simple:
        response = await session.call(MEMBER_LIST, MemberListRequest())
        cluster_id = response.header.cluster_id
    return lambda member_id: f"Member {member_id:16x} {change} cluster {cluster_id:16x}"


@click.group()
def member() -> None:
    """Manage cluster members."""


@command(member, "list")
async def list_members(session: Session) -> None:
    """List all members."""
    members = await session.client.cluster.members()
    rows = [
        (
            f"{member.id:x}",
            "started" if member.name else "unstarted",
            display(member.name) or "-",
            display(", ".join(member.peer_urls)),
            display(", ".join(member.client_urls)) or "-",
            "learner" if member.is_learner else "voter",
        )
        for member in members
    ]
    header = ("ID", "STATUS", "NAME", "PEER URLS", "CLIENT URLS", "ROLE")
    session.print(
        list(map(_fields, members)),
        *output.table(header, rows),
        simple=map(simple.member, members),
    )


@command(member, "add")
@click.argument("name")
@click.option("--peer-urls", multiple=True, help="The member's peer URLs.")
@click.option("--learner", is_flag=True, help="Add it as a non-voting learner.")
async def add(
    session: Session, name: str, peer_urls: tuple[str, ...], learner: bool
) -> None:
    """Add a member and print the flags to start it with."""
    urls = _urls(peer_urls)
    line = await _simple_line(session, "added as learner to" if learner else "added to")
    # Afterwards, there may be no majority to answer until the new member has started.
    members = await session.client.cluster.members()
    added = await session.client.cluster.add(urls, is_learner=learner)
    initial_cluster = ",".join(
        f"{member.name or name}={url}"
        for member in sorted([*members, added], key=lambda member: member.id)
        if member.name or member.id == added.id
        for url in member.peer_urls
    )
    session.print(
        {"member": _fields(added), "initial_cluster": initial_cluster},
        f"{'learner' if learner else 'member'} {added.id:x} added; start it with:\n",
        f"  revstore serve --name {name} --initial-cluster-state existing \\\n"
        f"    --initial-advertise-peer-urls {','.join(urls)} \\\n"
        f"    --listen-peer-urls {','.join(urls)} \\\n"
        f"    --initial-cluster {display(initial_cluster)}",
        simple=[
            f"{line(added.id)}\n",
            f'ETCD_NAME="{name}"',
            f'ETCD_INITIAL_CLUSTER="{display(initial_cluster)}"',
            f'ETCD_INITIAL_ADVERTISE_PEER_URLS="{",".join(urls)}"',
            'ETCD_INITIAL_CLUSTER_STATE="existing"',
        ],
    )


@command(member, "remove")
@id_argument("member_id")
async def remove(session: Session, member_id: int) -> None:
    """Remove a member. Its ID can never be reused."""
    line = await _simple_line(session, "removed from")
    members = await session.client.cluster.remove(member_id)
    document = {"removed": f"{member_id:x}", "members": [f"{m.id:x}" for m in members]}
    session.print(
        document,
        f"member {member_id:x} removed; {len(members)} remain",
        simple=[line(member_id)],
    )


@command(member, "promote")
@id_argument("member_id")
async def promote(session: Session, member_id: int) -> None:
    """Promote a learner to a voter."""
    line = await _simple_line(session, "promoted in")
    await session.client.cluster.promote(member_id)
    session.print(
        {"promoted": f"{member_id:x}"},
        f"member {member_id:x} promoted",
        simple=[line(member_id)],
    )


@command(member, "update")
@id_argument("member_id")
@click.option("--peer-urls", multiple=True, help="The member's peer URLs.")
async def update(session: Session, member_id: int, peer_urls: tuple[str, ...]) -> None:
    """Change a member's peer URLs."""
    urls = _urls(peer_urls)
    line = await _simple_line(session, "updated in")
    await session.client.cluster.update(member_id, urls)
    text = f"member {member_id:x} now has peer URLs {', '.join(urls)}"
    session.print(
        {"updated": f"{member_id:x}", "peer_urls": urls}, text, simple=[line(member_id)]
    )


@command(None, "move-leader")
@id_argument("member_id")
async def move_leader(session: Session, member_id: int) -> None:
    """Transfer leadership to another voter."""
    given = session.client.endpoints
    advertised = preferred_urls(await session.client.cluster.members(), given)
    session.client.use_endpoints(dict.fromkeys([*given, *advertised]))
    old = (await session.client.maintenance.status()).leader if session.as_simple else 0
    await session.client.maintenance.move_leader(member_id)
    session.print(
        {"leader": f"{member_id:x}"},
        f"leadership moved to {member_id:x}",
        simple=[f"Leadership transferred from {old:x} to {member_id:x}"],
    )
