"""A store that has reached its quota accepts writes again after a cleanup."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL

pytestmark = [
    pytest.mark.slow,
    pytest.mark.etcd,
    pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL),
]

QUOTA = 2 << 20


@pytest.mark.sample("three")
@pytest.mark.parametrize(
    "backends", [("lmdb",), ("rocksdb", "lmdb", "memory")], ids=["one", "three"]
)
def test_full_store_recovers(tmp_path: Path, backends: tuple[str, ...]) -> None:
    """etcd's procedure works: delete, compact, defragment, then disarm the alarm."""
    flags = (f"--quota-backend-bytes={QUOTA}",)
    with Cluster(tmp_path, backends, flags) as cluster:
        cluster.start()
        value = "v" * 100_000
        cluster.ctl("put", "kept", "value")
        # RocksDB compresses the values, so its member may accept more than the others.
        keys = (f"large/{number}" for number in range(2 * QUOTA // len(value)))
        with pytest.raises(AssertionError, match="database space exceeded"):
            all(cluster.ctl("put", key, value) for key in keys)
        assert "NOSPACE" in cluster.ctl("alarm", "list")
        cluster.ctl("del", "large/", "--prefix")
        header = cluster.ctl("get", "kept", "--write-out=fields").splitlines()
        revision = next(line for line in header if line.startswith('"Revision"'))
        cluster.ctl("compaction", revision.rpartition(" ")[2], "--physical")
        cluster.ctl("defrag")
        cluster.ctl("alarm", "disarm")
        for number in range(5):
            cluster.ctl("put", f"again/{number}", value)
        assert cluster.ctl("alarm", "list") == ""
