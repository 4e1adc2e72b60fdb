"""A cluster of real processes stays correct under load and faults.

Each run verifies that the history is linearizable, no acknowledged write is lost, every
watcher saw each event once and in order, HashKV matches on all members, and clients saw
only expected errors.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest

from tests.support.cluster import Cluster
from tests.support.faults.load import Load
from tests.support.faults.namespaces import NO_NAMESPACES, Network, namespaces_supported
from tests.support.faults.nemesis import NETWORK_FAULTS, PROCESS_FAULTS, Fault, Nemesis
from tests.support.faults.tmpfs import mount_tmpfs
from tests.support.faults.verify import verify_history

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(900)]

LONG_S = 240.0
BACKENDS = ("lmdb", "rocksdb", "lmdb")


SEED = int(os.environ.get("REVSTORE_FAULT_SEED", "1"))


@pytest.fixture
def network() -> Iterator[Network]:
    """A network whose links can be cut."""
    if shutil.which("ip") is None:
        pytest.skip("needs iproute2")
    if not namespaces_supported():
        pytest.skip(NO_NAMESPACES)
    with Network() as network:
        yield network


async def run_faults(
    cluster: Cluster,
    faults: Sequence[Fault],
    long_s: float,
    network: Network | None = None,
) -> None:
    """Inject every fault once, then random faults until ``long_s`` has passed."""
    members = list(cluster.members.values())
    urls = [m.tcp_url for m in members] + [m.client_url for m in members]
    load = Load(urls, SEED)
    nemesis = Nemesis(cluster, load, Random(SEED), network)
    load.start()
    try:
        await load.wait_for_successes(50)
        deadline = time.monotonic() + long_s
        for fault in faults:
            await fault(nemesis)
        while time.monotonic() < deadline:
            await nemesis.random.choice(list(faults))(nemesis)
        await load.wait_for_successes(50)
        await verify_history(load)
    finally:
        await load.close()


def test_process_faults(tmp_path: Path, long_run: bool) -> None:
    """SIGKILL, SIGSTOP, leadership transfer, and killing all members at once."""
    with Cluster(tmp_path, BACKENDS) as cluster:
        cluster.start()
        asyncio.run(run_faults(cluster, PROCESS_FAULTS, LONG_S * long_run))


def test_network_faults(tmp_path: Path, long_run: bool, network: Network) -> None:
    """Leader and follower partitions, one-way partitions, and packet loss."""
    with Cluster(tmp_path, BACKENDS, hosts=network.host) as cluster:
        for member in cluster.members.values():
            member.prefix = network.prefix(member.host)
            member.command = cluster.command(member)
        cluster.start()
        asyncio.run(run_faults(cluster, NETWORK_FAULTS, LONG_S * long_run, network))


def test_slow_disk(tmp_path: Path, long_run: bool) -> None:
    """The cluster keeps making progress when syncs are slow."""
    if shutil.which("strace") is None:
        pytest.skip("needs strace")
    if os.geteuid() != 0:
        pytest.skip("slow syncs need root")
    with Cluster(tmp_path, BACKENDS) as cluster:
        cluster.start()
        asyncio.run(run_faults(cluster, [Nemesis.slow_disk], LONG_S / 2 * long_run))


def test_full_disk(tmp_path: Path, long_run: bool) -> None:
    """A member with a full disk stops the writes, and recovers once space is freed."""
    with ExitStack() as mounts, Cluster(tmp_path, BACKENDS) as cluster:
        for member in cluster.members.values():
            if not mount_tmpfs(member.data_dir, 160):
                pytest.skip("mounting a tmpfs needs root")
            unmount = ["umount", "-l", str(member.data_dir)]
            mounts.callback(subprocess.run, unmount, check=True)
        cluster.start()
        asyncio.run(run_faults(cluster, [Nemesis.full_disk], LONG_S / 4 * long_run))
