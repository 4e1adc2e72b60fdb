"""Servers with ``convert-backend`` still answer probes and signals, and repair damage."""

import sys
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from revstore_member.replica.startup.manifest import MANIFEST, SPARE
from tests.support.cluster import Cluster
from tests.support.servers import members
from tests.support.stores.converting import backends_of

pytestmark = pytest.mark.slow

DATA = {b"key": b"value"}
ENDLESS_COPY = """
import sys
from revstore.cli.main import main
from revstore_member.replica.startup import conversion

def copy_rows(source, target, progress):
    while True:
        progress(0)

conversion.copy_rows = copy_rows
sys.exit(main(sys.argv[1:]))
"""


def test_probes_and_a_signal_during_the_copy(tmp_path):
    """The member is alive but not ready, and stops cleanly with its old backend."""
    with Cluster(tmp_path, ("lmdb",), ["--convert-backend"]) as cluster:
        cluster.start()
        (member,) = cluster.members.values()
        members.put(member, DATA)
        assert member.stop() == 0
        url = f"http://{member.host}:2381"
        command = [*member.command, "--backend=rocksdb", f"--listen-metrics-urls={url}"]
        member.command = [sys.executable, "-c", ENDLESS_COPY, *command[1:]]
        member.spawn()
        member.wait_for_log(lambda text: "copying" in text)
        with urlopen(f"{url}/livez") as response:
            assert response.status == 200
        with pytest.raises(HTTPError, match="503") as refusal:
            urlopen(f"{url}/readyz")
        refusal.value.close()
        assert member.stop() == 0
        assert backends_of(member.data_dir) == {"lmdb"}
        member.command = command
        member.start()
        members.assert_consistent(cluster, DATA)
        assert backends_of(member.data_dir) == {"rocksdb"}


def test_a_member_whose_backend_is_unknown_repairs_itself(tmp_path):
    """Without a manifest there is nothing to convert."""
    with Cluster(tmp_path, ("lmdb",) * 3, ["--convert-backend"]) as cluster:
        cluster.start()
        member = cluster.members["a"]
        members.put(member, DATA)
        assert member.stop() == 0
        for name in (MANIFEST, SPARE):
            (member.data_dir / name).write_text("garbage")
        member.start()
        members.assert_consistent(cluster, DATA)
