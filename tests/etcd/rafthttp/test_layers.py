"""An encrypted member takes a snapshot from etcd."""

import sys
from base64 import b64decode, b64encode

import pytest

import revstore
from tests.support.servers import members
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster
from tests.support.stores.layers import encrypt_flags, readable_files, secret

pytestmark = NEEDS_ETCD

SHORT_LOG = ("--snapshot-count=20", "--snapshot-catchup-entries=5")
KEEPING_FILES = """
import sys, types
from revstore.cli.main import main
from revstore_member.server.etcd import snapshots

snapshots.shutil = types.SimpleNamespace(rmtree=lambda *args, **options: None)
sys.exit(main(sys.argv[1:]))
"""


class EncryptingCluster(MixedCluster):
    """Its revstore members have a key, and never delete a received database."""

    def command(self, member, *flags):
        if member.backend == ETCD:
            return super().command(member, *flags)
        command = super().command(member, *flags, *encrypt_flags(self.path, 1))
        return [sys.executable, "-c", KEEPING_FILES, *command[1:]]


@pytest.mark.slow
def test_received_database_is_encrypted(tmp_path):
    """So is the temporary backend in which its rows are sorted."""
    with EncryptingCluster(tmp_path, (ETCD,), *SHORT_LOG) as cluster:
        cluster.start()
        with revstore.connect(cluster.members["a"].client_url) as client:
            for number in range(60):
                client.put(f"key/{number}", secret(number, 5000))
        member = cluster.join("b", "lmdb", voter=False)
        member.wait_for_log(lambda text: "applied snapshot" in text)
        query = {"key": b64encode(b"key/7").decode(), "serializable": True}
        answer = members.until(
            lambda: members.call(member, "kv/range", **query), "a read"
        )
        assert b64decode(answer["kvs"][0]["value"]) == secret(7, 5000)
        assert (member.data_dir / "member/snapshot.db/db").stat().st_size > 300_000
        assert not readable_files(member.data_dir)
