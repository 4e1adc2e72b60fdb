"""Members of a release before the previous one are refused, without an outage."""

from __future__ import annotations

import shutil

import pytest

from revstore.version import PREVIOUS_RELEASE
from tests.support.cluster import Cluster
from tests.support.process import wait_for
from tests.support.releases import LEGACY_RELEASE, OUTDATED_RELEASE, RELEASE, release

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

READY = "ready to serve"
REFUSED = f"must start from {PREVIOUS_RELEASE}, but these members run an older release"
IGNORED = f"ignoring a member that runs a release before {PREVIOUS_RELEASE}"
SWITCHED = "switched the apply rules"
OLD = pytest.mark.parametrize(
    ("commit", "transport"),
    [
        (LEGACY_RELEASE, "tcp"),
        (LEGACY_RELEASE, "etcd"),
        (OUTDATED_RELEASE, "tcp"),
        (OUTDATED_RELEASE, "etcd"),
    ],
)


def make_cluster(path, transport="tcp", size=3):
    return Cluster(path, ("lmdb",) * size, [f"--peer-transport={transport}"])


def use(program, cluster, *members):
    for member in members:
        member.command = [*program, *cluster.command(member)[1:]]


def upgrade(cluster, *members):
    for member in members:
        member.command = cluster.command(member)


def start(cluster, *members):
    for member in members:
        member.spawn()
    for member in members:
        cluster.await_ready(member)


def assert_refused(cluster, member, old):
    upgrade(cluster, member)
    member.spawn()
    assert member.wait() != 0
    assert REFUSED in member.run_log_text
    assert any(each.member_id in member.run_log_text.split(REFUSED)[1] for each in old)
    assert READY not in member.run_log_text
    assert IGNORED not in member.run_log_text  # Its advice is to stop a second member.


@pytest.mark.sample(f"{OUTDATED_RELEASE}-tcp")
@OLD
def test_rolling_upgrade_cannot_skip_a_release(tmp_path, commit, transport):
    """The cluster goes on, and the member's directory opens in the next release."""
    with make_cluster(tmp_path, transport) as cluster:
        first, *others = cluster.members.values()
        use(release(commit, tmp_path / "old"), cluster, first, *others)
        cluster.start()
        first.stop()
        assert_refused(cluster, first, others)
        cluster.ctl("put", "kept", "1", on=others)
        successor = RELEASE if commit == OUTDATED_RELEASE else OUTDATED_RELEASE
        use(release(successor, tmp_path / "next"), cluster, first)
        first.start()
        assert cluster.ctl("get", "kept", on=first) == "kept\n1\n"


@pytest.mark.long
def test_member_that_needs_an_old_vote_exits(tmp_path):
    """It would otherwise wait for a leader forever."""
    with make_cluster(tmp_path, size=2) as cluster:
        first, second = cluster.members.values()
        use(release(OUTDATED_RELEASE, tmp_path / "old"), cluster, first, second)
        cluster.start()
        cluster.kill()
        second.spawn()
        assert_refused(cluster, first, [second])


@pytest.mark.long
def test_unfinished_upgrade_is_refused(tmp_path):
    """The previous release leads, and would lose its old follower's vote to ours."""
    with make_cluster(tmp_path) as cluster:
        first, previous, old = cluster.members.values()
        use(release(RELEASE, tmp_path / "previous"), cluster, first, previous)
        use(release(OUTDATED_RELEASE, tmp_path / "old"), cluster, old)
        cluster.start()
        cluster.ctl("move-leader", previous.member_id, on=cluster.leader())
        first.stop()
        assert_refused(cluster, first, [old])
        cluster.ctl("put", "kept", "1", on=[previous, old])


@pytest.mark.long
@OLD
def test_forgotten_member_is_ignored(tmp_path, commit, transport):
    """The others start without it and beside it, and an upgrade brings it back."""
    with make_cluster(tmp_path, transport) as cluster:
        *others, last = cluster.members.values()
        use(release(commit, tmp_path / "old"), cluster, *others, last)
        cluster.start()
        cluster.kill()
        upgrade(cluster, *others)
        start(cluster, *others)
        last.spawn()
        wait_for(lambda: any(IGNORED in m.log_text for m in others), "the refusal")
        others[0].restart()
        cluster.ctl("put", "kept", "1", on=others)
        last.kill()
        if transport == "tcp":  # etcd's protocol lets its first messages through.
            assert READY not in last.run_log_text
        if commit == LEGACY_RELEASE:
            assert not any(SWITCHED in member.log_text for member in others)
        upgrade(cluster, last)
        last.start()
        assert cluster.ctl("get", "kept", "--consistency=s", on=last) == "kept\n1\n"
        wait_for(lambda: all(SWITCHED in m.log_text for m in others), "the switch")


@pytest.mark.long
def test_removal_of_an_old_member_ends_the_legacy_rules(tmp_path):
    """No member has to restart for that."""
    with make_cluster(tmp_path) as cluster:
        *others, last = cluster.members.values()
        use(release(LEGACY_RELEASE, tmp_path / "old"), cluster, *others, last)
        cluster.start()
        cluster.kill()
        upgrade(cluster, *others)
        start(cluster, *others)
        cluster.ctl("member", "remove", last.member_id, on=others)
        for member in others:
            member.wait_for_log(lambda log: SWITCHED in log or None)


@pytest.mark.long
@pytest.mark.parametrize("transport", ["tcp", "etcd"])
def test_member_that_went_back_is_ignored(tmp_path, transport):
    """The rules stay, and a second upgrade brings it back."""
    old_program = release(LEGACY_RELEASE, tmp_path / "old")
    with make_cluster(tmp_path, transport) as cluster:
        *others, last = cluster.members.values()
        use(old_program, cluster, *others, last)
        cluster.start()
        for member in cluster.members.values():
            member.stop()
        shutil.copytree(last.data_dir, tmp_path / "before")
        upgrade(cluster, *others, last)
        cluster.start()
        for member in others:
            member.wait_for_log(lambda log: SWITCHED in log or None)
        # A leader that remembers the member's log would stop it for having lost entries.
        for member in last, *others:
            member.stop()
        start(cluster, *others)
        switches = [member.log_text.count(SWITCHED) for member in others]

        shutil.rmtree(last.data_dir)
        (tmp_path / "before").rename(last.data_dir)
        use(old_program, cluster, last)
        last.spawn()
        wait_for(lambda: any(IGNORED in m.log_text for m in others), "the refusal")
        cluster.ctl("put", "kept", "1", on=others)
        last.kill()
        if transport == "tcp":
            assert READY not in last.run_log_text
        assert [member.log_text.count(SWITCHED) for member in others] == switches

        upgrade(cluster, last)
        last.start()
        assert cluster.ctl("get", "kept", "--consistency=s", on=last) == "kept\n1\n"


def test_password_that_an_old_release_stored_is_not_logged(tmp_path):
    """It accepted one in a peer URL, which then cannot be reached."""
    with make_cluster(tmp_path, size=1) as cluster:
        (member,) = cluster.members.values()
        use(release(RELEASE, tmp_path / "old"), cluster, member)
        cluster.start()
        url = member.peer_url.replace("//", "//user:hunter2-secret@")
        cluster.ctl("member", "update", member.member_id, f"--peer-urls={url}")
        member.stop()
        member.command = cluster.command(member)
        cluster.start()
        assert "//user:<redacted>@" in member.run_log_text
        assert "hunter2" not in member.run_log_text
