"""Servers with passwords and plain peers: who joins, and whose watches go on."""

import shutil

import pytest

import revstore
from revstore_library.store.values import WatchCanceled
from tests.support.cluster import Cluster, MemberProcess, free_host
from tests.support.etcd import needs_tools, tool
from tests.support.process import READY_S, LoggingProcess

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

ROOT = "--user=root:pw"
FLAGS = ["--auto-membership", "--bcrypt-cost=4"]


def add_root(cluster):
    cluster.ctl("user", "add", "root:pw")
    cluster.ctl("user", "grant-role", "root", "root")


def spawn(cluster, name):
    member = cluster.members[name] = MemberProcess(
        name, cluster.path, "lmdb", free_host()
    )
    member.command = cluster.command(member)
    member.spawn()
    return member


def wait_for_text(process, text):
    process.wait_for_log(lambda log: text in log or None)


def test_joining_needs_a_listed_url(tmp_path):
    """A newcomer waits until a follower or root lists it; a lost disk needs neither."""
    with Cluster(tmp_path, ("lmdb",) * 3, FLAGS) as cluster:
        cluster.start()
        add_root(cluster)
        cluster.ctl("put", "kept", "1")
        follower, lost = cluster.followers()
        cluster.ctl("auth", "enable")
        lost.kill()
        shutil.rmtree(lost.data_dir)
        lost.start()

        fourth = spawn(cluster, "d")
        wait_for_text(fourth, "no member's --initial-cluster lists")
        assert fourth.peer_url not in cluster.ctl("member", "list", ROOT, on=lost)
        follower.command = cluster.command(follower)
        follower.restart()
        cluster.await_ready(fourth)

        fifth = spawn(cluster, "e")
        wait_for_text(fifth, "no member's --initial-cluster lists")
        urls = f"--peer-urls={fifth.peer_url}"
        cluster.ctl("member", "add", "e", "--learner", urls, ROOT, on=lost)
        cluster.await_ready(fifth)
        for member in (lost, fourth, fifth):
            assert cluster.ctl("get", "kept", ROOT, on=member) == "kept\n1\n"


@needs_tools
def test_watches_resume_after_enabling(tmp_path):
    """Clients with credentials get each event once, and the others none."""
    with Cluster(tmp_path, ("lmdb",), FLAGS) as cluster:
        cluster.start()
        add_root(cluster)
        url = cluster.members["a"].client_url
        command = [tool("etcdctl"), f"--endpoints={url}", ROOT, "watch", "k", "--rev=1"]
        with (
            revstore.connect(url, user="root", password="pw") as root,
            revstore.connect(url) as anonymous,
            root.watch("k") as resumed,
            anonymous.watch("k") as ended,
            LoggingProcess(command, tmp_path / "etcdctl.log", None) as etcdctl,
        ):
            etcdctl.spawn()
            values = [f"value-{number}" for number in range(4)]
            root.put("k", values[0])
            wait_for_text(etcdctl, values[0])
            assert ended.next_event(READY_S).value.decode() == values[0]
            root.auth.enable()
            for value in values[1:]:
                root.put("k", value)
            assert [
                resumed.next_event(READY_S).value.decode() for _ in values
            ] == values
            wait_for_text(etcdctl, values[-1])
            assert [w for w in etcdctl.log_text.split() if w in values] == values
            with pytest.raises(WatchCanceled, match="user name is empty"):
                ended.next_event(READY_S)


def test_member_catches_up_with_a_leader_that_it_does_not_list(tmp_path):
    """The leader asks for its release first, and it serves calls only to members."""
    flags = ["--bcrypt-cost=4", "--strict-reconfig-check=false"]
    with Cluster(tmp_path, ("lmdb",) * 3, flags) as cluster:
        cluster.start()
        first, second, behind = cluster.members.values()
        add_root(cluster)
        cluster.ctl("auth", "enable")
        cluster.ctl(ROOT, "get", "key", on=behind)
        behind.stop()
        cluster.ctl(ROOT, "put", "key", "1", on=first)
        new = cluster.members["d"] = MemberProcess("d", tmp_path, "lmdb", free_host())
        add = ("member", "add", "d", f"--peer-urls={new.peer_url}", "--learner", ROOT)
        cluster.ctl(*add, on=first)
        new.command = cluster.command(new, "--initial-cluster-state=existing")
        new.start()
        cluster.ctl("member", "promote", new.member_id, ROOT, on=[first, second])
        cluster.ctl(ROOT, "move-leader", new.member_id, on=[first, second])
        behind.start()
        assert cluster.ctl(ROOT, "get", "key", on=behind) == "key\n1\n"
