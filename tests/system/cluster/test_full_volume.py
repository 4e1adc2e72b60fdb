"""Servers whose volume is smaller than their quota, under writes at full speed."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

import revstore
from revstore.errors import LimitError
from tests.support.cluster import Cluster
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.faults.volumes import FILE_SYSTEMS, small_volume
from tests.support.process import wait_for

pytestmark = [
    pytest.mark.slow,
    pytest.mark.etcd,
    pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL),
]

WRITERS = 4
VALUE_BYTES = 400_000
FLAGS = (f"--set=segment.segment_bytes={16 << 20}", "--election-timeout=3000")


def fill(url):
    """Write from several threads until each is refused; return the acknowledged keys."""

    def write(writer):
        keys = []
        with revstore.connect(url, timeout_s=60) as client:
            for number in count():
                key = f"fill/{number:04}/{writer}"
                try:
                    client.put(key, os.urandom(VALUE_BYTES))
                except LimitError:
                    return keys
                keys.append(key)

    with ThreadPoolExecutor(WRITERS) as threads:
        return [key for keys in threads.map(write, range(WRITERS)) for key in keys]


@pytest.mark.sample("ext4-lmdb-3")
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_full_volume_needs_only_a_deletion(tmp_path, file_system, backend, size):
    """In a cluster, the member with the small volume follows, and has no client."""
    backends = (*["lmdb"] * (size - 1), backend)
    with (
        small_volume(tmp_path / "disk", file_system, 150) as disk,
        Cluster(tmp_path, backends, FLAGS) as cluster,
    ):
        members = list(cluster.members.values())
        entrance, small = members[0], members[-1]
        small.data_dir = disk / "data"
        small.command = cluster.command(small)
        cluster.start()
        if (leader := cluster.leader()) is not entrance:
            cluster.ctl("move-leader", entrance.member_id, on=leader)
        keys = fill(entrance.client_url)
        small.kill()
        small.start()
        with revstore.connect(small.client_url, timeout_s=60) as client:
            assert client.count(prefix="fill/") == len(keys) > 20
            client.delete(start="fill/0001", end="fill0")
            client.compact()
            wait_for(lambda: not cluster.ctl("alarm", "list"), "the alarm to clear")
            for number in range(10):
                client.put(f"again/{number}", os.urandom(VALUE_BYTES))
        assert cluster.running() == members
