"""A release with TLS, authentication, an archive, and a client that keeps writing."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from secrets import token_hex
from threading import Event

import revstore
from revstore.client import ChannelTls
from revstore.errors import RevstoreError
from tests.support.chart import Release
from tests.support.tls.certificates import key_pem, make_identity, make_key

PASSWORD = "made-up"


class Deployment(Release):
    """A release with its Secrets, and a client's record of acknowledged writes."""

    def __init__(self, path, namespace="test"):
        super().__init__(path, namespace)
        self.archive = path / "archive"
        self.archive.mkdir(parents=True)
        self.ca = make_identity(path, ca=True)
        self.issue_certificates(self.ca)
        self.write_secret("root", {"password": PASSWORD.encode()})
        self.write_secret("jwt", {"jwt.key": key_pem(make_key("RSA-2048"))})
        self.tls = ChannelTls(self.ca.crt, *self.ca.issue().pair)
        self.acknowledged = []
        self.values = {
            "tls": {"enabled": True},
            "auth": {"rootSecret": "root", "jwtSecret": "jwt"},
            "archive": {"url": f"file://{self.archive}"},
            "extraArgs": ["--bcrypt-cost=4"],
        }
        self.trust(self.ca)

    def issue_certificates(self, ca):
        for name in ("server", "peer"):
            identity = ca.issue(f"*.{self.domain}", *self.hosts)
            crt, key = (Path(file).read_bytes() for file in identity.pair)
            self.write_secret(f"revstore-{name}", {"tls.crt": crt, "tls.key": key})

    def trust(self, *authorities):
        bundle = b"".join(Path(ca.crt).read_bytes() for ca in authorities)
        config_map = self.values["tls"].get("caConfigMap")
        for name in (
            [config_map] if config_map else ["revstore-server", "revstore-peer"]
        ):
            self.write_secret(name, {"ca.crt": bundle})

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

        with (
            self.connect(*sorted(self.pods)[:3]) as client,
            ThreadPoolExecutor() as pool,
        ):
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

    def keys(self):
        with self.connect(0) as client:
            return {pair.key for pair in client.range(prefix="")}

    def wait_archived(self):
        """Wait until the archive has every write so far, and return their revision."""
        with self.connect(0) as client:
            client.get("k")  # The client learns the revision from a response.
            revision = client.revision
        name = "revstore_archive_restorable_revision"
        self.wait(lambda: max(self.metric(name)) >= revision)
        return revision
