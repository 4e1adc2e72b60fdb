"""Rolling migration of a live cluster from one backend to another."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, MemberProcess
from tests.support.faults.load import Load
from tests.support.faults.verify import verify_history
from tests.support.plugins.sqlite_plugin import sqlite_python_path
from tests.support.process import wait_for
from tests.support.stores.converting import backends_of

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(300)]

EXPECTED_READ_ERRORS = re.compile("leader|connect|stopped|lost|closed|learner|server")
"""Read errors caused by a leader change or member removal. Writes may also time out."""


def replace(cluster: Cluster, old: MemberProcess, name: str) -> MemberProcess:
    """Add a learner, promote it, remove ``old``, and return the new member."""
    new = cluster.add(name, "rocksdb", learner=True)

    def promoted() -> bool:
        if "true" in cluster.ctl("member", "list", on=old):
            with suppress(AssertionError):  # Not in sync yet.
                cluster.ctl("member", "promote", new.member_id, on=cluster.leader())
            return False
        return True

    wait_for(promoted, "the promotion")
    if cluster.leader() is old:
        cluster.ctl("move-leader", new.member_id, on=old)
    remaining = [member for member in cluster.members.values() if member is not old]
    cluster.ctl("member", "remove", old.member_id, on=remaining)
    wait_for(lambda: old.returncode is not None, "the removed member to exit")
    del cluster.members[old.name]
    return new


async def roll(cluster: Cluster) -> Load:
    """Replace every member under load and verify the history."""
    members = list(cluster.members.values())
    load = Load([member.tcp_url for member in members], seed=1)
    load.start()
    try:
        await load.wait_for_successes(100)
        for old, name in zip(members, "def", strict=True):
            new = await asyncio.to_thread(replace, cluster, old, name)
            load.urls.remove(old.tcp_url)
            load.urls.append(new.tcp_url)
            await load.wait_for_successes(100)
        await verify_history(load)
    finally:
        await load.close()
    return load


@pytest.mark.long
def test_every_member_is_replaced_under_load(tmp_path: Path) -> None:
    """While moving to RocksDB, only leader changes and removals cause errors."""
    with Cluster(tmp_path, ("lmdb", "lmdb", "lmdb")) as cluster:
        cluster.start()
        load = asyncio.run(roll(cluster))
        assert {member.backend for member in cluster.members.values()} == {"rocksdb"}
        assert len(cluster.members) == 3
        for text in load.failures:
            if text.startswith("Range"):
                assert EXPECTED_READ_ERRORS.search(text), text


def restart_with(cluster, member, backend):
    member_id = member.member_id
    assert member.stop() == 0
    member.backend = backend
    member.command = cluster.command(member)
    member.spawn()
    cluster.await_ready(member)
    assert member.member_id == member_id
    assert backends_of(member.data_dir) == {backend}


async def convert_in_turn(cluster, backends):
    load = Load([member.tcp_url for member in cluster.members.values()], seed=1)
    load.start()
    try:
        for backend in backends:
            for member in cluster.members.values():
                await load.wait_for_successes(50)
                await asyncio.to_thread(restart_with, cluster, member, backend)
        await verify_history(load)
    finally:
        await load.close()


@pytest.mark.long
def test_rolling_restarts_convert_the_backends(tmp_path, monkeypatch):
    """No write is lost, and the members end with equal hashes."""
    backends = ("rocksdb", "sqlite", "lmdb")
    monkeypatch.setenv("PYTHONPATH", sqlite_python_path(tmp_path / "site"))
    with Cluster(tmp_path, ("lmdb",) * 3, ["--convert-backend"]) as cluster:
        cluster.start()
        asyncio.run(convert_in_turn(cluster, backends))
