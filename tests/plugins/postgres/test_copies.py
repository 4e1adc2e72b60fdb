"""A copy of a store and its original never affect each other, across releases too."""

from __future__ import annotations

import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from threading import Event

import pytest

from revstore.errors import ApiError, Unavailable
from revstore_member.replica.external import origin
from revstore_postgres.temporary import find_programs
from tests.plugins.postgres.support import lost_marks
from tests.support.cluster import MemberProcess
from tests.support.process import REVSTORE, wait_for
from tests.support.releases import LEGACY_RELEASE, OUTDATED_RELEASE, RELEASE, release
from tests.support.servers.postgres import (
    PostgresCluster,
    connect,
    query,
    running_copy,
    running_server,
)

pytestmark = pytest.mark.slow

PATIENT = ("--election-timeout=2000",)
BEFORE_ORIGINS = "bc133227"
"""The last release whose directories do not record their store's origin."""


@pytest.fixture(scope="session")
def old_program(tmp_path_factory):
    return release(BEFORE_ORIGINS, tmp_path_factory.mktemp("release"))


def run_as(program, cluster, member, *flags):
    member.command = [*program, *cluster.command(member, *flags)[1:]]
    member.spawn()
    cluster.await_ready(member)


def names(member):
    with connect(member) as client:
        return {row.name for row in client.cluster.members()}


def make_copy(kind, server, stack):
    """Return the server with the copy, and the flags that start its first member."""
    if kind == "fork":
        return server, ["--set=postgres.store=copy", "--force-new-cluster"]
    if kind == "clone":
        copy = stack.enter_context(running_copy(server))
    else:
        copy, programs = stack.enter_context(running_server()), find_programs()
        dump = subprocess.check_output([programs / "pg_dump", server.url])
        load = [programs / "psql", "-Xq", "--set=ON_ERROR_STOP=1", copy.url]
        subprocess.check_output(load, input=dump)
    return copy, [f"--set=postgres.url={copy.url}"]


@pytest.mark.parametrize("older", ["neither", "original", "copy"])
@pytest.mark.parametrize("kind", ["fork", "dump", "clone"])
def test_copy_is_independent(kind, older, tmp_path, long_run):
    """A member moves to a copy and a new one joins it, while the original is in use."""
    if (kind, older) != ("fork", "neither") and not long_run:
        pytest.skip("needs --long")
    programs = {"original": [REVSTORE], "copy": [REVSTORE]}
    if older != "neither":
        programs[older] = release(RELEASE, tmp_path / "release")
    with ExitStack() as stack:
        server = stack.enter_context(running_server(fsync="off"))
        cluster = PostgresCluster(
            tmp_path, server.url, "default", ["lmdb"] * 4, PATIENT
        )
        leader, follower, moved, newcomer = stack.enter_context(
            cluster
        ).members.values()
        for member in (leader, follower):
            run_as(programs["original"], cluster, member)
        # An older release cannot open a directory that this one has used.
        run_as(programs.get(older, [REVSTORE]), cluster, moved)
        with connect(moved) as client:
            lease = client.lease(600)
            client.put("shared", "value", lease=lease)
        assert moved.stop() == 0
        copy, flags = make_copy(kind, server, stack)
        with connect(follower) as client:
            client.put("original/first", "value")
        run_as(programs["copy"], cluster, moved, *flags)
        run_as(programs["copy"], cluster, newcomer, flags[0])
        sides = {"original": (leader, follower), "copy": (moved, newcomer)}
        for side, members in 3 * list(sides.items()):
            for member in members:
                with connect(member) as client:
                    client.put(f"{side}/{member.name}", "value")
                    assert client.keep_alive(lease) == 600
        for side, members in sides.items():
            for member in members:
                with connect(member) as client:
                    keys = {pair.key.split(b"/")[0] for pair in client.range(prefix="")}
                assert keys == {b"shared", side.encode()}
        assert newcomer.name not in names(leader)
        if older == "neither":
            # The directory that has the copy's history cannot condemn the original.
            assert moved.stop() == 0
            assert "use an empty directory" in cluster.refusal(moved)
        assert lost_marks(server) == lost_marks(copy) == []
        assert {leader, follower, newcomer} <= set(cluster.running())


@pytest.mark.long
def test_rolling_upgrade(cluster: PostgresCluster, tmp_path):
    """Both releases serve side by side, with a leader from either, and lose nothing."""
    old_program = release(RELEASE, tmp_path / "release")
    cluster.flags += PATIENT
    members = list(cluster.members.values())
    for member in members:
        run_as(old_program, cluster, member)
    assert (members[0].data_dir / origin.FILE).exists()
    acknowledged, stop = [], Event()

    def write(member: MemberProcess, client) -> None:
        with client:
            for number in count():
                if stop.wait(0.01):
                    return
                try:
                    client.put(key := f"{member.name}/{number}", "value")
                    acknowledged.append(key.encode())
                except (ApiError, Unavailable):  # Its member may be down for long.
                    pass

    def check_all_serve() -> None:
        for member in members:
            with connect(member) as client:
                client.put("probe", member.name)
                assert client.get("probe").value == member.name.encode()
                assert client.keep_alive(lease) == 600

    def move_leader(target: MemberProcess) -> None:
        with connect(cluster.leader()) as client:
            client.maintenance.move_leader(int(target.member_id, 16))
        check_all_serve()

    with connect(members[0]) as client:
        lease = client.lease(600)
    with ThreadPoolExecutor(3) as threads:
        writers = [threads.submit(write, member, connect(member)) for member in members]
        try:
            for member in reversed(members):
                assert member.stop() == 0
                cluster.run(member)
                check_all_serve()
                move_leader(member)
                move_leader(members[0])
            assert members[1].stop() == 0
            shutil.rmtree(members[1].data_dir)
            run_as(old_program, cluster, members[1])  # A rollback.
            check_all_serve()
        finally:
            stop.set()
        for writer in writers:
            writer.result()
    assert acknowledged
    for member in members:
        with connect(member) as client:
            once = {pair.key for pair in client.range(prefix="") if pair.version == 1}
            assert set(acknowledged) <= once


@pytest.mark.long
@pytest.mark.parametrize("commit", [BEFORE_ORIGINS, LEGACY_RELEASE, OUTDATED_RELEASE])
def test_release_before_the_previous_is_refused(
    cluster: PostgresCluster, commit, tmp_path
):
    """A new member does not follow it, and a new leader serves it only once upgraded."""
    old_program = release(commit, tmp_path / "release")
    cluster.flags += PATIENT
    old, new, _ = cluster.members.values()
    run_as(old_program, cluster, old)
    assert "these members run an older release" in cluster.refusal(new)
    with connect(old) as client:
        client.put("kept", "1")
    assert old.stop() == 0
    cluster.run(new)
    old.spawn()
    new.wait_for_log(lambda log: "ignoring a member that runs a release" in log or None)
    # An operator takes long enough for the leader to forget it.
    wait_for(lambda: names(new) == {new.name}, "the old member's removal")
    old.kill()
    cluster.run(old)
    with connect(old) as client:
        assert client.get("kept").value == b"1"


@pytest.mark.long
def test_old_member_stays_with_tables_in_a_later_schema(tmp_path, old_program):
    """The last release used tables anywhere on the search path; its members keep them."""
    with (
        running_server(fsync="off") as server,
        PostgresCluster(tmp_path, server.url, backends=["lmdb"] * 2) as cluster,
    ):
        member, newcomer = cluster.members.values()
        run_as(old_program, cluster, member)
        with connect(member) as client:
            client.put("key", "public")
        assert member.stop() == 0
        query(server, "CREATE SCHEMA staging")
        path = f"--set=postgres.url={server.url}?options=-csearch_path%3Dstaging,public"
        cluster.run(member, path)
        cluster.run(newcomer, path)
        assert "set postgres.schema" in newcomer.log_text
        assert member.stop() == 0
        cluster.run(member, path)
        for each, keys in ((member, 1), (newcomer, 0)):
            with connect(each) as client:
                assert client.count(prefix="") == keys
            wait_for(lambda: names(each) == {each.name}, "the list")  # noqa: B023
