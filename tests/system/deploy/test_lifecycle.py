"""The chart's pods go through a cluster's life, with TLS, authentication and traffic."""

from __future__ import annotations

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from secrets import token_hex
from threading import Event

import pytest

import revstore
from revstore.client import ChannelTls
from revstore.errors import ApiError, RevstoreError
from tests.support.chart import DOMAIN, Release, hook_annotation, needs_helm, render
from tests.support.process import REVSTORE, run_command
from tests.support.servers.postgres import running_server
from tests.support.tls.certificates import key_pem, make_identity, make_key

pytestmark = [pytest.mark.slow, needs_helm, pytest.mark.timeout(900)]

PASSWORD = "made-up"


class Deployment(Release):
    """A release with its Secrets, and a client's record of acknowledged writes."""

    def __init__(self, path):
        super().__init__(path)
        ca = make_identity(path, ca=True)
        for name in ("server", "peer"):
            secret = self.secret(f"revstore-{name}")
            identity = ca.issue(f"*.{DOMAIN}", *self.hosts)
            identity.copy_to(secret / "tls.crt", secret / "tls.key")
            shutil.copy(ca.crt, secret / "ca.crt")
        (self.secret("root") / "password").write_text(PASSWORD)
        (self.secret("jwt") / "jwt.key").write_bytes(key_pem(make_key("RSA-2048")))
        (path / "archive").mkdir()
        self.tls = ChannelTls(ca.crt, *ca.issue().pair)
        self.acknowledged = []
        self.values = {
            "tls": {"enabled": True},
            "auth": {"rootSecret": "root", "jwtSecret": "jwt"},
            "archive": {"url": f"file://{path}/archive"},
            "extraArgs": ["--bcrypt-cost=4"],
        }

    def connect(self, *numbers, user="root", password=PASSWORD):
        urls = [f"https://{self.hosts[number]}:2379" for number in numbers]
        return revstore.connect(urls, user=user, password=password, tls=self.tls)

    @contextmanager
    def traffic(self):
        stop = Event()

        def write():
            while not stop.wait(0.1):
                with suppress(RevstoreError):
                    client.put(key := f"k/{token_hex(8)}", "v")
                    self.acknowledged.append(key.encode())

        with self.connect(0, 1, 2) as client, ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                stop.set()
                writer.result()

    def check(self):
        """Check that writes go on, and each pod has them all; return the member IDs."""
        self.wait_ready()
        count = len(self.acknowledged)
        self.wait(lambda: len(self.acknowledged) > count)
        expected = set(self.acknowledged)
        for number in self.pods:
            with self.connect(number) as client:
                assert expected <= {pair.key for pair in client.range(prefix="k/")}
                members = client.cluster.members()
            assert [m.is_learner for m in members] == [False] * len(self.pods)
        return {member.id for member in members}


@pytest.fixture
def release(tmp_path):
    with closing(Deployment(tmp_path)) as release:
        yield release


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
    release.publish(filter(hook_annotation, render(release.values | {"replicas": 1})))
    release.lose_volumes(0)
    release.wait(lambda: "require existing data" in release.pods[0].run_log_text)


@pytest.mark.usefixtures("long_only")
def test_postgres(release):
    """Members on PostgreSQL survive the loss of all their directories."""
    with running_server() as database:
        release.apply(replicas=2, postgres={"url": database.url})
        with release.traffic():
            release.check()
            release.lose_volumes(0, 1)
            release.check()
