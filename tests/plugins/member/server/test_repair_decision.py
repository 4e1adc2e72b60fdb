"""A damaged member gives up its files only to the cluster that it belongs to."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from revstore.errors import (
    CorruptionError,
    DivergedError,
    OutdatedError,
    TransportError,
)
from revstore_member.replica.damage import repair
from revstore_member.replica.damage import repair_files as files
from revstore_member.replica.damage.notes import Contacts, find_known_damage
from revstore_member.replica.peers.peer_status import (
    describe_status,
    encode_peer_status,
)
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout
from revstore_member.server.asyncio_shell import AsyncNode
from revstore_member.server.opener import Opener
from revstore_member.server.repair import Repairs
from tests.support.members.nodes import make_setup, open_alone
from tests.support.members.repairs import announced
from tests.support.members.virtual_cluster import MakeCluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("peer_urls", "is_repaired"),
    [
        (None, True),
        (("http://b:2380",), True),
        ((), False),
        (("http://d:2380",), False),
    ],
)
def test_former_peers_are_not_asked(
    make_cluster: MakeCluster,
    monkeypatch: pytest.MonkeyPatch,
    peer_urls: tuple[str, ...] | None,
    is_repaired: bool,
) -> None:
    """After ``--force-new-cluster``, the old cluster has the same IDs but not the data."""
    cluster = announced(make_cluster())
    member = cluster["c"]
    replica = member.replica
    member.close()
    if peer_urls is not None:
        contacts = Contacts(member.id, replica.cluster_id, peer_urls)
        (member.path / layout.CONTACTS).write_bytes(msgspec.json.encode(contacts))
    for file in member.path.glob("member/wal/*.wal"):
        file.unlink()

    async def ask(url: str, *_: object) -> bytes:
        for peer in cluster.up:
            if url in peer.replica.settings.peer_urls:
                return encode_peer_status(describe_status(peer.replica))
        raise TransportError("unreachable")

    monkeypatch.setattr(Opener, "open", AsyncMock(return_value=Mock()))
    monkeypatch.setattr(repair, "SETTLE_TIMEOUTS", 0)
    if not is_repaired:
        monkeypatch.setattr(repair, "WAIT_MIN_S", 0)
        monkeypatch.setattr(repair, "WAIT_TIMEOUTS", 0)
    peers = PeerSettings(Mock(ask=ask, capabilities=Mock(etcd_peers=False)), ())
    repairs = Repairs(make_setup(replica.settings, peers), [])
    opening = repairs.open_node(CorruptionError("a row is damaged"))
    if is_repaired:
        asyncio.run(opening)
    else:
        with pytest.raises(CorruptionError, match="Its files are unchanged"):
            asyncio.run(opening)
    assert files.is_set_aside(member.path) == is_repaired


def test_new_cluster_records_that_it_has_no_peers(tmp_path: Path) -> None:
    """This also holds for a directory from a release that saved no contacts."""

    async def run() -> None:
        for force in (False, True):
            settings = MemberSettings(data_dir=tmp_path, force_new_cluster=force)
            await (await open_alone(settings)).close()

    asyncio.run(run())
    assert files.read_contacts(tmp_path).peer_urls == ()


def test_divergence_is_recorded_at_close(tmp_path: Path) -> None:
    """A server that is shutting down does not get as far as deciding on a repair."""

    async def run() -> None:
        node = await open_alone(MemberSettings(data_dir=tmp_path))
        node.replica.fail(DivergedError("entry 7 differs"))
        await node.close()

    asyncio.run(run())
    settings = MemberSettings(data_dir=tmp_path)
    with pytest.raises(DivergedError, match="entry 7 differs"):
        find_known_damage(files.RepairFiles.of(settings), settings)


def test_outdated_log_is_recorded_at_once(tmp_path: Path) -> None:
    """The process may be killed before it has closed the member."""

    async def run() -> bool:
        node = await open_alone(MemberSettings(data_dir=tmp_path))
        node.replica.fail(OutdatedError("the log ends early"))
        is_noted = (tmp_path / layout.OUTDATED).exists()
        await node.close()
        return is_noted

    assert asyncio.run(run())


def test_start_does_not_lift_a_new_restriction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader's message may arrive just as the member has become ready."""
    announce = AsyncNode._announce

    async def announce_and_fail(node: AsyncNode, monitor) -> None:
        await announce(node, monitor)
        node.replica.fail(OutdatedError("the log ends early"))

    async def run() -> bool:
        settings = MemberSettings(data_dir=tmp_path)
        repairs = Repairs(make_setup(settings), [])
        node = await repairs.open_node(None)
        is_noted = (tmp_path / layout.OUTDATED).exists()
        await node.close()
        return is_noted

    monkeypatch.setattr(AsyncNode, "_announce", announce_and_fail)
    assert asyncio.run(run())


def test_damage_in_the_last_flush_is_recorded(tmp_path: Path) -> None:
    """It takes the same path as any other, so the next start verifies every row."""

    async def run() -> None:
        node = await open_alone(MemberSettings(data_dir=tmp_path))
        damage = CorruptionError("a page is damaged")
        node.replica.flusher.flush_at_close = Mock(side_effect=damage)
        await node.close()
        assert node.replica.damage is damage

    asyncio.run(run())
    assert (tmp_path / layout.SUSPECT).exists()
