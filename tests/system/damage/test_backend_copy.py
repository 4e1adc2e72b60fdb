"""The rules of a repair, on real files; the simulator tests them with overlapping faults."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest
from msgspec.structs import replace

from revstore.errors import CorruptionError, OutdatedError, StorageError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
)
from revstore.interfaces.peers import Lane, PeerHandler, PeerOptions
from revstore.plugin.manager import PluginManager
from revstore.proto import rpc_pb2
from revstore_commands.offline.check import check
from revstore_member.replica.damage import repair
from revstore_member.replica.damage.notes import (
    Contacts,
    encode_contacts,
    find_known_damage,
    note_damage,
)
from revstore_member.replica.damage.repair_files import RepairFiles, read_contacts
from revstore_member.replica.peers.peer_status import (
    describe_status,
    encode_peer_status,
)
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.start import RejoinInfo
from revstore_member.replica.storage import snapshots
from revstore_member.replica.storage.snapshot_inbox import FileInbox
from revstore_member.replica.storage.snapshots import OutgoingSnapshot
from revstore_member.server import repair_host
from revstore_member.server.repair import Repairs
from revstore_member.state.snapshot.writer import describe
from tests.support.faults.damage import digest, flip_pattern
from tests.support.members.nodes import make_setup
from tests.support.members.repairs import (
    Killed,
    announced,
    dying_at,
    replace_files,
    value,
)
from tests.support.members.virtual_cluster import (
    UNSYNCED_LOG,
    VirtualCluster,
    VirtualMember,
)

pytestmark = pytest.mark.slow

LOG = PluginChoice("segment", {**UNSYNCED_LOG, "segment_bytes": 4096})


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[VirtualCluster]:
    backends = {"a": "lmdb", "c": getattr(request, "param", "lmdb")}
    with VirtualCluster(tmp_path, 3, backends, wal=LOG, catchup_entries=5) as cluster:
        cluster.settle()
        cluster.elect("a")
        announced(cluster)["a"].write(b"x", b"first value")
        cluster.advance(0.2)
        yield cluster


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SETTLE_TIMEOUTS", "WAIT_TIMEOUTS", "WAIT_MIN_S"):
        monkeypatch.setattr(repair, name, 0)


def repair_from(source: VirtualMember, stored: MemberSettings) -> str:
    """Repair in a new process whose links lead straight to ``source``.

    Return "copied", "rebuilt", or the reason for giving up.
    """
    cluster = source.cluster

    async def join(options: PeerOptions, handler: PeerHandler) -> Mock:
        def deliver(sender: VirtualMember, outgoing: OutgoingSnapshot) -> None:
            data = list(iter(outgoing.read, None))
            sender.replica.snapshots.finish_sending(outgoing)

            async def chunks() -> AsyncIterator[bytes]:
                for chunk in data:
                    yield chunk

            handler.on_stream(
                Mock(meta=outgoing.offer, chunks=chunks, sender=source.id)
            )

        def send(to: int, lane: Lane, payload: bytes) -> bool:
            source.replica.receive_call(options.member_id, payload)
            source.settle()
            return True

        cluster.deliver = deliver
        return Mock(send=send, close=AsyncMock())

    ask = AsyncMock(return_value=encode_peer_status(describe_status(source.replica)))
    transport = Mock(join=join, ask=ask, capabilities=Mock(etcd_peers=False))
    peers = PeerSettings(transport, ())
    process = Repairs(make_setup(stored, peers), []).repair
    damage = find_known_damage(RepairFiles.of(stored), stored) or CorruptionError(
        "a row is damaged"
    )
    try:
        return "rebuilt" if asyncio.run(process.run(damage)) else "copied"
    except CorruptionError as exc:
        return f"{exc}"
    finally:
        cluster.deliver = cluster.deliver_snapshot


def close(member: VirtualMember) -> MemberSettings:
    settings = member.replica.settings
    member.close()
    return settings


@pytest.mark.parametrize("cluster", ["lmdb", "rocksdb", "memory"], indirect=True)
def test_write_that_only_the_log_has_survives(cluster: VirtualCluster) -> None:
    """The peer has missed a write, and the leader is gone for good."""
    cluster.partition("b")
    cluster["a"].write(b"x", b"second value")
    cluster.advance(0.2)
    cluster["a"].crash()
    member = cluster["c"]
    assert repair_from(cluster["b"], close(member)) == "copied"
    cluster.heal()
    member.start()
    cluster.until(cluster.leaders)
    cluster.advance(0.2)
    assert [value(m, b"x") for m in cluster.up] == [b"second value"] * 2


def test_copy_adds_the_peers_members_to_the_contacts(cluster: VirtualCluster) -> None:
    """New damage may come before the member serves, and its old peers may be gone."""
    member = cluster["c"]
    known = {cluster["b"].id: ("http://b:2380",), 7: ("http://newer:2380",)}
    urls = ("http://b:2380", "http://newer:2380")
    note = Contacts(member.id, member.replica.cluster_id, urls, known)
    (member.path / layout.CONTACTS).write_bytes(msgspec.json.encode(note))
    assert repair_from(cluster["b"], close(member)) == "copied"
    contacts = read_contacts(member.path)
    assert set(contacts.peer_urls) == {*urls, "http://a:2380"}
    assert contacts.peers == known | {cluster["a"].id: ("http://a:2380",)}


def test_peer_is_ahead_of_the_log(cluster: VirtualCluster) -> None:
    """The snapshot replaces the log, even if it is from a later term."""
    member = cluster["c"]
    settings = close(member)
    cluster["a"].close()
    cluster["a"].start()
    cluster.until(cluster.leaders)
    cluster.leaders()[0].write(b"x", b"second value")
    cluster.advance(0.2)
    cluster["a"].crash()
    assert repair_from(cluster["b"], settings) == "copied"
    member.start()
    assert member.replica.term == cluster["b"].replica.term
    cluster.advance(5)
    assert value(member, b"x") == b"second value"


@pytest.mark.parametrize(
    "fault",
    [
        "flipped log",
        "lost log",
        "older log",
        "lagging peer",
        "other cluster",
        "other history",
        "corrupt peer",
    ],
)
def test_nothing_changes(
    cluster: VirtualCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    """Each of these would leave the member without writes that it has acknowledged."""
    member, log = cluster["c"], cluster["c"].path / "member" / "wal"
    older = shutil.copytree(log, tmp_path / "older")
    if fault == "lagging peer":
        cluster.partition("b")
    for _ in range(12):
        cluster["a"].write(b"x", b"second value" * 100)
    cluster.advance(0.2)
    settings = close(member)
    if fault == "flipped log":
        flip_pattern(min(log.glob("*.wal")), b"second value")
    elif fault == "lost log":
        for file in [*log.glob("*.wal"), log / "durable"]:
            file.unlink()
    elif fault == "older log":
        shutil.rmtree(log)
        older.rename(log)
    elif fault == "other cluster":
        cluster["b"].close()
        cluster["b"].start(force_new_cluster=True)
        cluster.partition("b")
        cluster.advance(1)
    elif fault == "other history":
        monkeypatch.setattr(
            snapshots, "describe", lambda *args: replace(describe(*args), term=9)
        )
    elif fault == "corrupt peer":
        raise_alarm(cluster["b"])
        monkeypatch.setattr(repair_host, "OFFER_TIMEOUT_S", 0.1)
    before = digest(member.path / "member")
    assert "Its files are unchanged" in repair_from(cluster["b"], settings)
    assert digest(member.path / "member") == before


def raise_alarm(member: VirtualMember) -> None:
    alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=member.id, alarm="CORRUPT")
    member.cluster["a"].request("Maintenance/Alarm", alarm)
    member.cluster.advance(0.2)


def destroy_backend(member: VirtualMember) -> None:
    os.truncate(member.path / "member/lmdb/data.mdb", 10_000)


def test_intact_log_is_kept_under_a_healthy_leader(cluster: VirtualCluster) -> None:
    """The member can vote at once, and clears the alarm about its old backend."""
    member = cluster["c"]
    raise_alarm(member)
    log_id, settings = member.replica.log_id, close(member)
    flip_pattern(member.path / "member/lmdb/data.mdb", b"first value")
    assert repair_from(cluster["a"], settings) == "copied"
    assert check(member.path / "damaged", PluginManager()).damaged_keys == [b"x"]
    member.start()
    assert (member.replica.log_id, member.replica.rebuild.active) == (log_id, False)
    cluster.advance(0.5)
    member.replica.rebuild.clear_alarm()
    cluster.advance(0.5)
    assert (value(member, b"x"), member.replica.alarms.members()) == (
        b"first value",
        [],
    )


def test_log_that_cannot_be_opened_is_not_given_up(
    cluster: VirtualCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error such as a lack of descriptors says nothing about the log."""
    settings = close(cluster["c"])
    error = StorageError("too many open files")
    monkeypatch.setattr(PluginManager, "make_wal", Mock(side_effect=error))
    with pytest.raises(StorageError, match="too many open files"):
        repair_from(cluster["a"], settings)
    assert not (settings.data_dir / "damaged").exists()


@pytest.mark.parametrize("evidence", ["note", "row", "suspect", "newer backend"])
def test_outdated_log_is_never_kept(
    cluster: VirtualCluster, tmp_path: Path, evidence: str
) -> None:
    """The knowledge outlives the backend. Earlier releases left only a row or a text."""
    member, log = cluster["c"], cluster["c"].path / "member" / "wal"
    older = shutil.copytree(log, tmp_path / "older")
    cluster["a"].write(b"x", b"second value")
    cluster.advance(0.2)
    error = OutdatedError("the log ends early")
    if evidence == "row":
        member.replica.fail(error)
    settings = close(member)
    if evidence == "note":
        note_damage(RepairFiles.of(settings), error, was_serving=False)
    elif evidence == "suspect":
        (member.path / "suspect").write_text(f"{error}\n")
    else:
        if evidence == "newer backend":
            shutil.rmtree(log)
            older.rename(log)
        assert "no leader" in repair_from(cluster["b"], settings)
    destroy_backend(member)
    assert "no leader" in repair_from(cluster["b"], settings)
    assert repair_from(cluster["a"], settings) == "rebuilt"
    member.start(joining=RejoinInfo(member.id, cluster["a"].replica.cluster_id))
    assert find_known_damage(RepairFiles.of(settings), settings) is None


@pytest.mark.parametrize("loses_log", [False, True])
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("remove", "it was removed from the cluster"),
        ("update", "--initial-advertise-peer-urls=http://c:2380"),
    ],
)
def test_working_cluster_is_not_called_lost(
    cluster: VirtualCluster, change: str, reason: str, loses_log: bool
) -> None:
    """The error names the real obstacle, and no way out that would split the cluster."""
    member = cluster["c"]
    (member.path / layout.CONTACTS).write_bytes(encode_contacts(member.replica))
    settings = close(member)
    if change == "remove":
        cluster.advance(6)
        request = rpc_pb2.MemberRemoveRequest(ID=member.id)
        cluster["a"].request("Cluster/MemberRemove", request)
    else:
        settings = replace(settings, peer_urls=("http://before:2380",))
    if loses_log:
        flip_pattern(max(member.path.glob("member/wal/*.wal")), b"first value")
    outcome = repair_from(cluster["a"], settings)
    assert reason in outcome
    assert "--force-new-cluster" not in outcome


def test_member_that_never_served_is_told_so(tmp_path: Path) -> None:
    """Regression: the error said that no peer had responded."""
    with VirtualCluster(tmp_path, 3, {"c": "lmdb"}, wal=LOG) as cluster:
        cluster.settle()
        outcome = repair_from(cluster.elect("a"), close(cluster["c"]))
    assert "has never seen it serving; remove the member" in outcome


@pytest.mark.parametrize("has_new_log", [False, True])
def test_outgoing_voter_copies_a_backend(
    cluster: VirtualCluster, has_new_log: bool
) -> None:
    """Joint consensus needs its vote, which an unfinished rebuild still rules out."""
    member, leader = cluster["c"], cluster["a"]
    if has_new_log:
        replace_files(member)
    settings = close(member)
    removal = (ConfChangeSingle(ConfChangeType.REMOVE_NODE, member.id),)
    change = ConfChange(removal, ConfChangeTransition.JOINT_EXPLICIT)
    leader.replica.consensus.propose_conf_change(change)
    cluster.advance(0.5)
    assert leader.replica.cluster.leaving()
    cluster["b"].crash()
    assert repair_from(leader, settings) == "copied"
    member.start()
    assert member.replica.rebuild.active == has_new_log
    assert member.replica.cluster.leaving()


def test_damaged_snapshot_stays_until_a_peer_offers_one(
    cluster: VirtualCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be the only copy of the data. Its space counts as free for the next one."""
    member, inbox = cluster["c"], cluster["c"].path / "member" / "snapshot.in"
    raise_alarm(cluster["b"])
    monkeypatch.setattr(repair_host, "OFFER_TIMEOUT_S", 0.1)
    settings = close(member)
    assert repair_from(cluster["a"], settings) == "copied"
    inbox.write_bytes(damaged := inbox.read_bytes() + bytes(1 << 20))
    assert "Its files are unchanged" in repair_from(cluster["b"], settings)
    assert inbox.read_bytes() == damaged
    shutil.rmtree(member.path / "damaged")
    free = cluster["a"].replica.space.in_use_bytes  # Enough for the backend alone.
    monkeypatch.setattr(shutil, "disk_usage", lambda path: Mock(free=free))
    assert repair_from(cluster["a"], settings) == "copied"
    member.start()
    cluster.advance(0.5)
    assert value(member, b"x") == b"first value"


def test_limit_holds_across_restarts(
    cluster: VirtualCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The fourth repair waits for ten minutes, even if the clock was far off before."""
    member, outcomes = cluster["c"], []
    settings = close(member)
    for now in (1e9, 0, 1, 2, 599, 601, 602, 603, 604):
        monkeypatch.setattr(
            repair_host.ServerHost, "unix_time", lambda self, now=now: now
        )
        destroy_backend(member)
        outcomes.append("replace its disk" in repair_from(cluster["a"], settings))
        if not outcomes[-1]:
            member.start()
            member.close()
    assert outcomes == [False] * 4 + [True] + [False] * 3 + [True]


@pytest.mark.parametrize("loses_log", [False, True])
@pytest.mark.parametrize(
    ("copies", "leftovers"), [(1.5, 0), (2.1, 0), (5, 0), (2.1, 1), (5, 1)]
)
def test_space(
    cluster: VirtualCluster,
    monkeypatch: pytest.MonkeyPatch,
    copies: float,
    leftovers: int,
    loses_log: bool,
) -> None:
    """Two copies suffice. With less nothing moves, and with more the old one is kept."""
    member, random = cluster["c"], Random(1)
    for number in range(20):
        cluster["a"].write(b"%d" % number, random.randbytes(50_000))
    cluster["a"].replica.flusher.flush_at_close()
    cluster["a"].replica.space.measure()  # As after every flush of a running member.
    cluster.advance(0.2)
    settings = close(member)

    def used() -> int:
        return sum(file.stat().st_blocks * 512 for file in member.path.rglob("*"))

    def free_space(path: Path) -> Mock:
        assert used() <= capacity
        return Mock(free=capacity - used())

    capacity = int(copies * used())
    if leftovers:  # A snapshot that the member had not installed yet.
        size = RepairFiles.of(settings).sizes().backend
        (member.path / "member" / "snapshot.in").write_bytes(bytes(size))
    monkeypatch.setattr(shutil, "disk_usage", free_space)
    monkeypatch.setattr(FileInbox, "clear", checked(FileInbox.clear, free_space))
    if loses_log:
        flip_pattern(max(member.path.glob("member/wal/*.wal")), b"\x08")
    outcome = repair_from(cluster["a"], settings)
    if copies < 2:
        assert "more free bytes. Its files are unchanged" in outcome
        assert not (member.path / "damaged").exists()
        return
    assert outcome == ("rebuilt" if loses_log else "copied")
    identity = RejoinInfo(member.id, cluster["a"].replica.cluster_id)
    member.start(joining=identity if loses_log else None)
    cluster.until(lambda: member.replica.leader and not member.replica.rebuild.active)
    assert value(member, b"x") == b"first value"
    assert (member.path / "damaged").exists() == (copies > 3)


def checked(method, check_space):
    """Check the space when an installation ends, which is when it needs the most."""

    def call(inbox: FileInbox) -> None:
        check_space(Path())
        method(inbox)

    return call


def test_copy_interrupted_at_every_step(cluster: VirtualCluster) -> None:
    """Whenever the process dies, the next one finishes, and keeps the log."""
    member = cluster["c"]
    log_id, settings = member.replica.log_id, close(member)
    for step in count():
        (member.path / layout.HISTORY).unlink(missing_ok=True)
        destroy_backend(member)
        with suppress(Killed), dying_at(step):
            assert repair_from(cluster["a"], settings) == "copied"
            break
        try:
            member.start()
        except CorruptionError:
            assert repair_from(cluster["a"], settings) == "copied"
            member.start()
        cluster.advance(0.3)
        assert (value(member, b"x"), member.replica.log_id) == (b"first value", log_id)
        member.close()
    assert step > 5
