"""The chart's pods go through a cluster's life, with TLS, authentication and traffic."""

from __future__ import annotations

import shutil

import pytest

from revstore.errors import ApiError
from tests.support.chart import hook_annotation, needs_helm
from tests.support.process import REVSTORE, run_command
from tests.support.servers.postgres import running_server

pytestmark = [pytest.mark.slow, needs_helm, pytest.mark.timeout(900)]


def start_pods(release):
    """Install without hooks, and without waiting for the pods."""
    objects = release.render()
    release.publish(objects)
    release.scale(next(item for item in objects if item["kind"] == "StatefulSet"))


@pytest.mark.long
def test_lost_volume_and_scale_down(release):
    """The first pod replaces itself; only a member's certificate can remove members."""
    release.apply()
    anonymous = release.connect(0, user="", password="")
    with anonymous, pytest.raises(ApiError, match="user name is empty"):
        anonymous.get("k")
    with release.traffic():
        members = release.check()
        release.lose_volumes(0)
        release.wait_ready()
        assert "refusing a member" not in release.pods[1].log_text
        url = f"https://{release.hosts[0]}:2380"
        run_command(
            *(REVSTORE, "scale-down", "--timeout=2s", *release.pods[0].command[2:]),
            f"--initial-cluster=revstore-0={url}",
            f"--peer-cert-file={release.tls.cert_file}",
            f"--peer-key-file={release.tls.key_file}",
            status=1,
        )
        assert release.check() == members
        release.apply(replicas=1)
        assert release.check() < members


@pytest.mark.usefixtures("long_only")
def test_whole_life(release):
    """No step loses an acknowledged write, or needs more than new values."""
    release.apply()
    with release.traffic():
        first = release.check()
        for replicas in (5, 3, 5):
            release.apply(replicas=replicas)
            members = release.check()
            assert first <= members
        assert release.exits
        for number in (3, 0):
            release.lose_volumes(number)
            assert release.check() == members
        release.apply(backend="rocksdb")
        assert release.check() == members
        assert len(list(release.path.glob("volumes/*/data/member/rocksdb"))) == 5
    release.uninstall()
    release.apply(archive=release.values["archive"] | {"restore": True})
    with release.traffic():
        assert release.check().isdisjoint(members)


@pytest.mark.usefixtures("long_only")
def test_lost_majority(release):
    """One member grows to three. Two empty ones then wait for the survivor's recovery."""
    release.apply(replicas=1, archive=release.values["archive"] | {"restore": True})
    with release.traffic():
        release.check()
        release.apply(replicas=3)
        release.check()
    with release.connect(2) as client:
        client.get("k")  # The survivor has caught up.
    release.lose_volumes(0, 1)
    release.wait(lambda: "--force-new-cluster" in release.pods[0].run_log_text)
    assert not release.passes(0, "readiness")
    assert release.passes(0, "liveness")
    release.forced[2] = "1"
    release.restart(2)
    release.wait_ready()
    with release.traffic():
        members = release.check()
        release.restart(2)
        assert release.check() == members


@pytest.mark.usefixtures("long_only")
def test_failed_scale_down_creates_no_cluster(release):
    """The first pod waits if its new list omits the unreachable members with data."""
    release.apply(replicas=2)
    release.pods.pop(1).kill()
    release.publish(filter(hook_annotation, release.render(replicas=1)))
    release.lose_volumes(0)
    release.wait(lambda: "require existing data" in release.pods[0].run_log_text)


@pytest.mark.long
@pytest.mark.parametrize("pending", [0, 2])
def test_scale_down_before_the_first_start(release, pending):
    """The job cannot tell a pending pod from one with data, so it names the way out."""
    release.pending = {pending}
    start_pods(release)
    # The job's own timeout is longer than that of the test's wait.
    with pytest.raises(AssertionError, match=r"not complete: .* delete the claims"):
        release.apply(replicas=2)


@pytest.mark.long
def test_cloned_volumes(release, drill):
    """Pods on clones wait until one is forced, and the original keeps its members."""
    release.apply()
    with release.traffic():
        members = release.check()
    keys = release.keys()
    for number, pod in release.pods.items():
        pod.stop()
        volume = f"volumes/{number}"
        shutil.copytree(release.path / volume, drill.path / volume)
        release.wait_ready()

    with release.traffic():
        start_pods(drill)
        drill.wait(lambda: "runs on a copy" in drill.pods[0].log_text)
        drill.forced[0] = "1"
        drill.restart(0)
        drill.wait(lambda: drill.passes(0, "readiness"))
        drill.lose_volumes(1, 2)
        drill.wait_ready()
        assert drill.keys() == keys
        assert release.check() == members


@pytest.mark.long
def test_changed_root_secret(release):
    """The next upgrade succeeds, keeps root's password, and reports the difference."""
    release.apply(replicas=1)
    log = release.path / "revstore-auth.log"
    assert "the Secret has root's password" in log.read_text()
    release.write_secret("root", {"password": b"another"})
    release.apply()
    assert "the Secret does not have root's password" in log.read_text()
    with release.connect(0) as client:
        assert client.auth.status().enabled


@pytest.mark.usefixtures("long_only")
def test_postgres(release):
    """Members on PostgreSQL survive the loss of all their directories."""
    with running_server() as database:
        release.apply(replicas=2, postgres={"url": database.url})
        with release.traffic():
            release.check()
            release.lose_volumes(0, 1)
            release.check()
