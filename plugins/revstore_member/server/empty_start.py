"""Keeps a server from creating an empty store while its archive has the data.

The *archive* is a continuous backup, which several *deployments* (installations) may
share. If it has this deployment's data and the server has none, a disk was probably
lost, and serving an empty store would hide that. The exception is a store that still
exists elsewhere, at running peers or in PostgreSQL. ``check_new_store`` uses the first
row that matches:

    finding                                                   the server
    --------------------------------------------------------  ----------
    the store exists elsewhere                                starts
    the archive is readable, and has no data of ours          starts
    a second look finds that the store exists elsewhere       starts
    otherwise                                                 exits
"""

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

# The advice in the error, for each kind of deployment.
RESTORE_MEMBERS = (
    "add --restore-if-empty (with Helm, archive.restore=true), or run 'revstore restore'"
    "; but if other members still have data, join them instead"
)
RESTORE_STATIC_CLUSTER = (
    "run 'revstore restore' on each member; but if other members still have data, start "
    "them first"
)
RESTORE_EXTERNAL_LOG = "run 'revstore restore' once, with this member's flags"
"""For ``external.session``, which calls ``check_new_store`` for a log in PostgreSQL."""


async def check_new_member(
    settings: MemberSettings, peers: PeerSettings | None
) -> None:
    """Run ``check_new_store`` if the member's data directory is empty.

    A member that a running cluster has just admitted needs no check, and skips this.

    Raises: see ``check_new_store``.
    """

    async def has_running_cluster() -> bool:
        return peers is not None and await is_expected_by_peer(settings, peers)

    if would_start_empty(settings):
        # A static cluster's members are created together, so each must be restored.
        is_static = len(settings.initial_cluster) > 1
        advice = RESTORE_STATIC_CLUSTER if is_static else RESTORE_MEMBERS
        await check_new_store(settings, has_running_cluster, advice)


async def check_new_store(
    settings: MemberSettings,
    exists: Callable[[], Awaitable[bool]],
    how_to_restore: str,
) -> None:
    """Return if an empty member may start; see the table above.

    ``exists`` returns whether the store exists outside this member.

    Raises:
        ConfigError: the archive has data.
        StorageError: the archive cannot be read.
    """
    if await exists():
        return
    # This reads the archive, and raises unless it has no data of this deployment.
    check = partial(check_no_history, settings, how_to_restore)
    try:
        # On a thread, because reading the archive may wait for the network.
        await asyncio.wrap_future(run_detached(check, "restore"))
    except RevstoreError:
        # Suppose that all members of a new cluster start together. Since we asked, the
        # others may have created the store, and written the data that we have found.
        if not await exists():
            raise
