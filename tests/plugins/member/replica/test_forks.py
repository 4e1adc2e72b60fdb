"""Members with equal IDs but different histories do not follow each other."""

import shutil

import pytest

from revstore_member.replica.cluster.announcement import announce


def publish(cluster):
    for member in cluster.up:
        announce(member.replica, lambda: None)
        cluster.advance(0.2)


@pytest.mark.parametrize("sees_election", [False, True])
@pytest.mark.parametrize("backend", ["memory", "lmdb"])
def test_survivor_ignores_majority_that_started_over(
    make_cluster, backend, sees_election
):
    """Both histories have entries with the same index and term, but are not merged."""
    cluster = make_cluster(backends={"c": backend})
    publish(cluster)
    cluster["a"].write(b"key", b"old")
    cluster.advance(0.2)
    if not sees_election:
        cluster["c"].close()
    for name in "ab":
        cluster[name].close()
        shutil.rmtree(cluster[name].path)
        cluster[name].start(unix_time=2000.0)
    cluster.until(cluster.leaders)
    for _ in range(8):
        cluster.leaders()[0].write(b"other", b"new")
    if not sees_election:
        cluster["c"].start()
    cluster.advance(5)
    survivor = cluster["c"].replica
    assert survivor.store.revision <= 2
    assert not survivor.leader
    assert survivor.failure is None


def test_forced_member_ignores_former_peers(make_cluster):
    """The old cluster's leader has a higher term, and still has a link to the member."""
    cluster = make_cluster()
    cluster["c"].close()
    for name in "bab":
        cluster.leaders()[0].replica.leadership.hand_over(cluster[name].id)
        cluster.advance(0.5)
        cluster[name].write(b"key", b"old cluster")
    cluster["c"].start(force_new_cluster=True)
    cluster.advance(3)
    forced = cluster["c"].replica
    assert forced.is_leader
    assert forced.term < cluster["b"].replica.term
    assert forced.store.revision == 1
