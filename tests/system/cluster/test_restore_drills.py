"""Servers that start from another deployment's data."""

import shutil

import pytest

import revstore
from tests.support.cluster import Cluster
from tests.support.etcd import start_etcd
from tests.support.etcdctl import ENV, ETCDCTL
from tests.support.process import REVSTORE, run_command, wait_for
from tests.support.refusals import refusal
from tests.support.releases import BEFORE_DEPLOYMENTS, release
from tests.support.servers.postgres import PostgresCluster, running_server
from tests.support.stores.archives import files, restored_state, spans

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

UPLOADS = ("--archive-interval=50ms", "--archive-close-timeout=20s")


def deployment(root, token, size, *flags):
    (root / token).mkdir()
    flags = ("--auto-membership", f"--initial-cluster-token={token}", *flags)
    return Cluster(root / token, ["lmdb"] * size, flags)


def own_archive(root):
    (root / "archive").mkdir(exist_ok=True)
    return f"--archive=file://{root}/archive", *UPLOADS


def lose_all_disks(cluster):
    for member in cluster.running():
        member.stop()
    for member in cluster.members.values():
        shutil.rmtree(member.data_dir)


def revision_of(cluster):
    with revstore.connect(cluster.running()[0].url) as client:
        return client.maintenance.status().revision


def wait_for_uploads(root, revision):
    def is_archived():
        newest = spans(f"file://{root}/archive")[-1:]
        complete = [span for span in newest if span.has_base]
        return any(s.moments()[-1].position.revision >= revision for s in complete)

    wait_for(is_archived, f"revision {revision} in the newest timeline")


@pytest.mark.long
def test_cluster_from_a_snapshot_of_etcd(tmp_path):
    """The flag stays set and the file is deleted, through two losses of disks."""
    snapshot = tmp_path / "etcd.db"
    with start_etcd(tmp_path / "etcd") as etcd:
        for words in (("put", "key", "from etcd"), ("snapshot", "save", snapshot)):
            run_command(ETCDCTL, f"--endpoints={etcd.url}", *words, env=ENV)
    flags = (f"--restore-from={snapshot}", "--restore-bump-revision=1000")
    with deployment(tmp_path, "new", 3, *flags, *own_archive(tmp_path)) as cluster:
        founder = cluster.members["a"]
        cluster.start()
        snapshot.unlink()
        assert cluster.ctl("get", "key") == "key\nfrom etcd\n"
        assert "compacted" in cluster.ctl("get", "key", "--rev=2", fails=True)
        cluster.ctl("put", "key", "newer")
        founder.kill()
        shutil.rmtree(founder.data_dir)
        founder.start()
        assert cluster.ctl("get", "key", on=founder) == "key\nnewer\n"
        wait_for_uploads(tmp_path, 1003)
        lose_all_disks(cluster)
        for name in "bc":
            cluster.members[name].spawn()
        assert "add --restore-if-empty" in refusal(founder)
        founder.command.append("--restore-if-empty")
        founder.start()
        assert cluster.ctl("get", "key", on=founder) == "key\nnewer\n"


@pytest.mark.long
def test_drill_beside_a_release_without_deployments(tmp_path):
    """Production upgrades while it loses its disk; its release reads the new headers."""
    flags = (*own_archive(tmp_path), "--restore-if-empty")
    old = release(BEFORE_DEPLOYMENTS, tmp_path / "release")
    with (
        deployment(tmp_path, "production", 1, *flags) as production,
        deployment(tmp_path, "drill", 1, *flags) as drill,
    ):
        member = production.members["a"]
        current, member.command = member.command, [*old, *member.command[1:]]
        production.start()
        production.ctl("put", "key", "customer")
        wait_for_uploads(tmp_path, 2)
        lose_all_disks(production)
        before = files(tmp_path / "archive")
        drill.start()
        assert drill.ctl("get", "key") == "key\ncustomer\n"
        drill.ctl("put", "key", "test")
        wait_for_uploads(tmp_path, revision_of(drill))
        drill.kill()
        member.command = current
        production.start()
        assert production.ctl("get", "key") == "key\ncustomer\n"
        member.stop()
    assert before.items() <= files(tmp_path / "archive").items()
    url = f"file://{tmp_path}/archive"
    assert [s.last.deployment.token for s in spans(url)[1:]] == ["drill", "production"]
    assert "is intact" in run_command(REVSTORE, "archive", "verify", url)
    listing = run_command(*old, "archive", "list", url)
    assert all(span.timeline in listing for span in spans(url))
    # It does not know the jump, so it must fail instead of giving other revisions.
    run_command(*old, "restore", url, f"--data-dir={tmp_path}/old", status=1)


@pytest.mark.long
def test_token_changes_member_by_member(tmp_path):
    """Every write is archived, whichever token the leader has."""
    flags = ("--initial-cluster-token=old", *own_archive(tmp_path))
    with Cluster(tmp_path, ["lmdb"] * 3, flags) as cluster:
        cluster.start()
        for revision, member in enumerate(cluster.members.values(), 2):
            member.command.append("--initial-cluster-token=new")
            member.restart()
            cluster.ctl("put", "key", member.name)
            wait_for_uploads(tmp_path, revision)
        lose_all_disks(cluster)
        for member in cluster.members.values():
            member.command += ["--auto-membership", "--restore-if-empty"]
        cluster.start()
        assert cluster.ctl("get", "key") == "key\nc\n"


@pytest.mark.long
def test_token_changes_on_postgres(tmp_path):
    """Members without a local log go on archiving, as the same store."""
    url = f"file://{tmp_path}/archive"
    with (
        running_server(fsync="off") as database,
        PostgresCluster(
            tmp_path, database.url, backends=["lmdb"], flags=own_archive(tmp_path)
        ) as cluster,
    ):
        for revision, token in enumerate(("old", "new"), 2):
            member = cluster.run(
                cluster.members["a"], f"--initial-cluster-token={token}"
            )
            cluster.ctl("put", "key", token)
            wait_for_uploads(tmp_path, revision)
            member.stop()
    assert [span.last.deployment.token for span in spans(url)] == ["old", "new"]
    assert restored_state(url, tmp_path)[2] == [(b"key", b"new")]


@pytest.mark.long
def test_upgrade_adopts_the_timeline(tmp_path):
    """Leaders of two releases write one span, which ends up with a deployment."""
    old = release(BEFORE_DEPLOYMENTS, tmp_path / "release")
    with deployment(tmp_path, "production", 3, *own_archive(tmp_path)) as cluster:
        members = cluster.members.values()
        for member in members:
            member.command = [*old, *member.command[1:]]
        cluster.start()
        cluster.ctl("put", "key", "old")
        wait_for_uploads(tmp_path, 2)
        for member in members:
            member.stop()
            member.command = cluster.command(member)
        cluster.start()
        cluster.ctl("put", "key", "new")
        wait_for_uploads(tmp_path, 3)
    (span,) = spans(f"file://{tmp_path}/archive")
    assert span.last.deployment.token == "production"


@pytest.mark.long
@pytest.mark.parametrize("original", ["upgraded", "0.5.0"])
def test_forced_copy_of_a_volume(original, tmp_path):
    """It has the cluster's IDs and could prove its past, but gets its own timeline."""
    flags = (*own_archive(tmp_path), "--restore-if-empty")
    with (
        deployment(tmp_path, "production", 3, *flags) as production,
        deployment(tmp_path, "copy", 1, *flags, "--archive-retention=1s") as copy,
    ):
        members = production.members.values()
        if original == "0.5.0":
            old = release(BEFORE_DEPLOYMENTS, tmp_path / "release")
            for member in members:
                member.command = [*old, *member.command[1:]]
        production.start()
        production.ctl("put", "key", "customer")
        wait_for_uploads(tmp_path, 2)
        for member in members:
            member.stop()
        shutil.copytree(production.members["a"].data_dir, copy.members["a"].data_dir)
        lose_all_disks(production)
        before = files(tmp_path / "archive")
        copy.members["a"].command.append("--force-new-cluster")
        copy.start()
        copy.ctl("put", "key", "test")
        wait_for_uploads(tmp_path, 3)
        for member in members:
            member.command = production.command(member)
        production.start()
        assert production.ctl("get", "key") == "key\ncustomer\n"
    assert before.items() <= files(tmp_path / "archive").items()
