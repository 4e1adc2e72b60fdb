"""Watches whose store goes back, is replaced, restarts or merely lags."""

import asyncio
import os
import shutil
import signal
from contextlib import ExitStack

import pytest

import revstore
from revstore import errors
from revstore.proto import rpc_pb2
from revstore_library.client import watch_session
from tests.plugins.library.client.fakes import (
    CONNECTION_LOST,
    WatchServer,
    encode,
    watch_response,
)
from tests.support.cluster import Cluster, free_host
from tests.support.etcd import EtcdProcess, needs_tools, start_etcd, tool
from tests.support.process import format_flags, run_command, wait_for
from tests.support.server import start_server

WAIT_S = 60
KINDS = ["revstore", pytest.param("etcd", marks=needs_tools)]


def reconnect(cluster):
    for member in cluster:
        member.break_streams(CONNECTION_LOST)


@pytest.mark.parametrize("revision", [10, 11, 12])
@pytest.mark.parametrize("is_suspended", [False, True])
async def test_only_a_read_below_the_position_cancels(
    cluster, client, revision, is_suspended, monkeypatch
):
    """Until a read succeeds, a member that is behind cancels nothing."""
    if is_suspended:
        monkeypatch.setattr(watch_session, "QUEUE_EVENTS_MAX", 1)
    server = WatchServer(cluster)
    async with client.watch("k") as watcher:
        server.write(10)
        await asyncio.sleep(1)
        server.revision = 5
        cluster.respond("Range", errors.NO_LEADER)
        reconnect(cluster)
        await asyncio.sleep(100)
        assert len(watcher._feed._stream.session.watches) == 1
        cluster.respond("Range", encode(rpc_pb2.RangeResponse(), revision))
        await asyncio.sleep(100)
        # By the time that a slow reader resumes, the store has passed its position.
        cluster.respond("Range", encode(rpc_pb2.RangeResponse(), 100))
        assert len((await watcher.next_batch()).events) == 10
        if revision < 11:
            with pytest.raises(revstore.WatchCanceled, match="from revision 11 to 10"):
                await watcher.next_event()
        else:
            server.write(7)
            assert (await watcher.next_event()).revision == 12


async def test_events_may_overtake_the_read(cluster, client):
    """The member catches up, and sends events that are newer than the read."""
    server = WatchServer(cluster)
    async with client.watch("k") as watcher:
        server.write(3)
        await watcher.next_batch()
        server.revision = 2
        cluster.respond("Range", encode(rpc_pb2.RangeResponse(), 4))
        for member in cluster:
            member.latency_s["Range"] = 2
        reconnect(cluster)
        await asyncio.sleep(1)
        server.write(3)
        assert (await watcher.next_event()).revision == 5
        assert await watcher.next_event(100) is None
        assert sum(cluster.call_counts("Range")) == 1


@pytest.mark.parametrize("call", ["get", "put", "serializable", "txn"])
async def test_a_call_may_reach_the_store_first(cluster, client, call):
    """If it is linearizable, it ends the watch before more writes can hide the gap."""
    server = WatchServer(cluster)
    async with client.watch("k") as watcher:
        server.write(10)
        await watcher.next_batch()
        server.hung.update(cluster)
        reconnect(cluster)
        await asyncio.sleep(1)
        server.revision = 2
        cluster.respond("Txn", encode(rpc_pb2.TxnResponse(), 2))
        calls = {
            "get": lambda: client.get("a"),
            "put": lambda: client.put("a", ""),
            "serializable": lambda: client.with_options(serializable=True).get("a"),
            "txn": client.txn,
        }
        await calls[call]()
        if call in ("get", "put"):
            with pytest.raises(revstore.WatchCanceled, match="from revision 11 to 2"):
                await watcher.next_event(1)
        else:
            assert await watcher.next_event(1) is None


async def test_a_future_start_is_no_position(cluster, client):
    """Such a watch survives reconnections without a read."""
    server = WatchServer(cluster)
    async with client.watch("k", start_revision=5) as watcher:
        reconnect(cluster)
        assert await watcher.next_event(100) is None
        server.write(4)
        assert (await watcher.next_event()).revision == 5
    assert not any(cluster.call_counts("Range"))


async def test_a_quiet_watch_follows_the_revision(cluster, client):
    """It resumes behind other keys' writes, and its reader gets no empty batch."""
    server = WatchServer(cluster)
    async with client.watch("k") as watcher:
        server.revision = 50
        server._next_revisions[cluster.streams()[0]][0] = 51
        assert await watcher.next_batch(6) is None
        assert watcher.revision == 50
        for revision in range(51, 151):
            cluster.streams()[0].push(watch_response(revision, watch_id=-1))
        await asyncio.sleep(1)
        assert len(watcher._feed._watch.items) <= watch_session.QUEUE_POSITIONS_MAX
        reconnect(cluster)
        await asyncio.sleep(0.5)
    assert server.starts == [0, 151]


def start(kind, data):
    """Start a server that keeps its address, and lets tests log in quickly."""
    if kind == "etcd":
        return start_etcd(data, binary=tool("etcd"), bcrypt_cost=4)
    url = f"{'tcp' if kind == 'tcp' else 'http'}://{free_host()}:2379"
    return start_server("lmdb", data, listen_client_urls=url, bcrypt_cost=4)


def add_limited_user(url):
    with revstore.connect(url) as admin:
        for user in ("root", "app"):
            admin.auth.add_user(user, "secret")
            admin.auth.add_role(user)
            admin.auth.grant_role(user, user)
        admin.auth.grant_permission("app", "readwrite", prefix="app/")
        admin.auth.enable()


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_store_that_has_gone_back(kind, tmp_path):
    """A user of a single prefix is told, and can go on from the error's revision."""
    data, copy = tmp_path / "data", tmp_path / "copy"
    with start(kind, data) as server:
        add_limited_user(server.url)
        server.stop()
        shutil.copytree(data, copy)
        server.start()
        with revstore.connect(server.url, user="app", password="secret") as store:
            watcher = store.watch(prefix="app/")
            for _ in range(5):
                store.put("app/k", "lost")
                watcher.next_event()
            server.kill()
            shutil.rmtree(data)
            copy.rename(data)
            server.start()
            with pytest.raises(
                revstore.WatchCanceled, match="from revision 6 to 1"
            ) as end:
                watcher.next_event(WAIT_S)
            assert end.value.compact_revision == store.revision == 1
            store.put("app/k", "new")
            resumed = store.watch(prefix="app/", start_revision=end.value.next_revision)
            assert resumed.next_event(WAIT_S).value == b"new"


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_another_store(kind, tmp_path):
    """Its revision is no lower. For etcd, it is a restore under another token."""
    data, backup = tmp_path / "data", tmp_path / "backup"
    with start(kind, data) as server, revstore.connect(server.url) as store:
        store.backup(backup)
        watcher = store.watch("k")
        server.kill()
        shutil.rmtree(data)
        token = "--initial-cluster-token=another"
        if kind == "etcd":
            same = ("--name", "--data-dir", "--initial-")
            flags = [flag for flag in server.command if flag.startswith(same)]
            run_command(tool("etcdutl"), "snapshot", "restore", backup, token, *flags)
        server.command.append(token)
        server.start()
        with pytest.raises(revstore.WatchCanceled, match="another one") as caught:
            watcher.next_event(WAIT_S)
        assert caught.value.compact_revision == 1


@pytest.mark.slow
@pytest.mark.parametrize("kind", [*KINDS, "tcp"])
def test_a_quiet_watch_survives_a_restart(kind, tmp_path, monkeypatch):
    """revstore reports progress as it stops; etcd only when the client asks."""
    interval_s = 0.01 if kind == "etcd" else 3600
    monkeypatch.setattr("revstore_library.client.watch.ADVANCE_S", interval_s)
    with (
        start(kind, tmp_path / "data") as server,
        revstore.connect(server.url) as store,
    ):
        watcher = store.watch("quiet")
        for _ in range(3):
            revision = store.put("busy", "").revision
        store.compact()
        while kind == "etcd" and watcher.revision < revision:
            assert watcher.next_batch(0.01) is None
        server.restart(kill=kind == "etcd")
        store.count()
        store.put("quiet", "1")
        assert watcher.next_event(WAIT_S).value == b"1"


def make_members(kind, folder):
    """Return three members that have not started."""
    if kind == "revstore":
        members = list(Cluster(folder, ["lmdb"] * 3).members.values())
        for member in members:
            member.url = member.client_url
        return members
    hosts = {name: f"http://{free_host()}" for name in "abc"}
    members = []
    for name, host in hosts.items():
        flags = format_flags(
            name=name,
            data_dir=folder / name,
            listen_client_urls=f"{host}:2379",
            advertise_client_urls=f"{host}:2379",
            listen_peer_urls=f"{host}:2380",
            initial_advertise_peer_urls=f"{host}:2380",
            initial_cluster=",".join(f"{n}={h}:2380" for n, h in hosts.items()),
            heartbeat_interval=50,
            election_timeout=500,
        )
        members.append(
            EtcdProcess([tool("etcd"), *flags], folder / f"{name}.log", None)
        )
        members[-1].url = f"{host}:2379"
    return members


def restart(members):
    for member in members:
        member.kill()
        member.spawn()
    for member in members:
        member.wait_ready()


@pytest.mark.slow
@pytest.mark.sample("revstore")
@pytest.mark.parametrize("kind", KINDS)
def test_a_lagging_member_without_a_quorum(kind, tmp_path):
    """The watch moves there, waits, and gets each event once when the others return."""
    *majority, laggard = members = make_members(kind, tmp_path)
    with ExitStack() as stack:
        for member in members:
            stack.enter_context(member)
        restart(members)
        urls = [member.url for member in members]
        store = stack.enter_context(revstore.connect(urls, timeout_s=WAIT_S))
        os.kill(laggard.pid, signal.SIGSTOP)
        restart(majority)  # Otherwise the entries would wait in the laggard's sockets.
        writer = stack.enter_context(revstore.connect(urls[:2], timeout_s=WAIT_S))
        writer.count()
        watcher = store.watch("k", start_revision=2)
        for value in "123":
            writer.put("k", value)
            assert watcher.next_event(WAIT_S).value == value.encode()
        for member in majority:
            member.kill()
        os.kill(laggard.pid, signal.SIGCONT)
        session = watcher._feed._inner._stream.session
        wait_for(lambda: session.doubted, "the watch on the lagging member")
        restart(majority)
        wait_for(lambda: not session.doubted, "a linearizable read")
        writer.count()
        writer.put("k", "4")
        assert watcher.next_event(WAIT_S).value == b"4"
