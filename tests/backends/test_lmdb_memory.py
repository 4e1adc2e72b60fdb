"""The memory that the page cache may use, as hosts and containers report it."""

import pytest

from revstore_lmdb import memory
from tests.backends.lmdb_support import MIB

HOST = {"proc/meminfo": "MemTotal: 4194304 kB\nMemAvailable: 1048576 kB\nHuge: 0\n"}
V1 = {**HOST, "proc/self/cgroup": "5:cpu,cpuacct:/x\n4:memory:/pod/app\n0::/\n"}
V2 = {**HOST, "proc/self/cgroup": "0::/pod/app\n"}
UNLIMITED = 9223372036854771712

SYSTEMS = {
    "nothing to read": ({}, None),
    "host": (HOST, 1024),
    "v2 without a limit": ({**V2, "pod/app/memory.max": "max\n"}, 1024),
    "v2 above the host": ({**V2, "pod/app/memory.max": 2048 * MIB}, 1024),
    "v2 beside the heap": (
        {**V2, "pod/app/memory.max": 90 * MIB, "pod/app/memory.stat": f"anon {MIB}"},
        89,
    ),
    "v2 full": ({**V2, "pod/memory.max": 1, "pod/memory.stat": "anon 9"}, 0),
    "v2 soft limit": ({**V2, "pod/memory.max": "max", "pod/memory.high": 7 * MIB}, 7),
    "v2 ancestor": (
        {**V2, "pod/app/memory.max": 90 * MIB, "pod/memory.max": 50 * MIB},
        50,
    ),
    "v2 namespace": ({"proc/self/cgroup": "0::/\n", "memory.max": 30 * MIB}, 30),
    "v1 without a limit": ({**V1, "memory/memory.limit_in_bytes": UNLIMITED}, 1024),
    "v1 beside the heap": (
        {
            **V1,
            "memory/pod/app/memory.limit_in_bytes": 90 * MIB,
            "memory/pod/app/memory.stat": f"rss 0\ntotal_rss {MIB}\n",
        },
        89,
    ),
    "v1 container below a hidden limit": (
        {
            **V1,
            "memory/memory.limit_in_bytes": UNLIMITED,
            "memory/memory.stat": f"hierarchical_memory_limit {40 * MIB}\n",
        },
        40,
    ),
    "garbage": ({"proc/meminfo": "\n?", "proc/self/cgroup": "?"}, None),
    "garbage statistics": ({**V2, "memory.max": 5 * MIB, "memory.stat": "anon"}, 5),
}


@pytest.mark.parametrize("system", SYSTEMS)
def test_the_tightest_limit_counts(tmp_path, monkeypatch, system):
    """What cannot be read is left out."""
    files, expected_mib = SYSTEMS[system]
    for name, content in files.items():
        path = tmp_path / ("" if name.startswith("proc/") else "sys/fs/cgroup") / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{content}")
    monkeypatch.setattr(memory, "ROOT", tmp_path)
    assert memory.cache_bytes_max() == (expected_mib and expected_mib * MIB)
