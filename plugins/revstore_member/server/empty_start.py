"""Keeps a server from creating an empty store while its archive has the data."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from revstore.common.detached import run_detached
from revstore.errors import RevstoreError
from revstore_member.backup.own_history import check_no_history, would_start_empty
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.replica.settings import MemberSettings
from revstore_member.server.join import is_expected_by_peer

RESTORE_MEMBERS = (
    "add --restore-if-empty (with Helm, archive.restore=true), or run 'revstore restore'"
    "; but if other members still have data, join them instead"
)
RESTORE_STATIC_CLUSTER = (
    "run 'revstore restore' on each member; but if other members still have data, start "
    "them first"
)
RESTORE_EXTERNAL_LOG = "run 'revstore restore' once, with this member's flags"


async def check_new_member(
    settings: MemberSettings, peers: PeerSettings | None
) -> None:
    """Check a member that does not join a cluster. Raises: see ``check_no_history``."""

    async def has_running_cluster() -> bool:
        return peers is not None and await is_expected_by_peer(settings, peers)

    if would_start_empty(settings):
        is_static = len(settings.initial_cluster) > 1
        advice = RESTORE_STATIC_CLUSTER if is_static else RESTORE_MEMBERS
        await check_new_store(settings, has_running_cluster, advice)


async def check_new_store(
    settings: MemberSettings,
    exists: Callable[[], Awaitable[bool]],
    how_to_restore: str,
) -> None:
    """Like ``check_no_history``, unless the store ``exists`` outside this member."""
    if await exists():
        return
    check = partial(check_no_history, settings, how_to_restore)
    try:
        await asyncio.wrap_future(run_detached(check, "restore"))
    except RevstoreError:
        # Members that start together may have created the store, and archived it.
        if not await exists():
            raise
