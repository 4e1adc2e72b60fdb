"""Measure the resources that a member holds."""

from __future__ import annotations

import json
import socket
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import httpx
import psutil
from prometheus_client.parser import text_string_to_metric_families

from tests.support.cluster import MemberProcess
from tests.support.process import READY_S
from tests.system.faults.churn import probe

GAUGES = {
    "keys": "etcd_debugging_mvcc_keys_total",
    "leases": "revstore_leases",
    "watchers": "etcd_debugging_mvcc_watcher_total",
    "watch streams": "etcd_debugging_mvcc_watch_stream_total",
}
USED_BYTES = "etcd_mvcc_db_total_size_in_use_in_bytes"


@dataclass(frozen=True)
class Usage:
    amounts: dict[str, int]
    types: Counter[str]
    """Live objects by type."""


def measure(member: MemberProcess) -> Usage:
    """Return the current usage of a member that runs under ``probe``."""
    with (
        socket.create_connection((member.host, probe.PORT), READY_S) as connection,
        connection.makefile() as file,
    ):
        objects = json.load(file)
    process = psutil.Process(member.pid)
    memory = process.memory_info()
    amounts = {
        "allocations": objects["blocks"],
        "memory bytes": memory.rss - memory.shared,  # Without mapped files.
        "descriptors": process.num_fds(),
        "sockets": len(process.net_connections("all")),
        "threads": process.num_threads(),
    }
    log, backend = (member.data_dir / "member" / n for n in ("wal", member.backend))
    sizes = file_sizes(member.data_dir)
    for name, folder in (("log", log), ("backend", backend), ("other", None)):
        paths = [path for path in sizes if folder is None or folder in path.parents]
        amounts[f"{name} bytes"] = sum(map(sizes.pop, paths))
    metrics = read_metrics(member)
    amounts |= {name: int(metrics[gauge]) for name, gauge in GAUGES.items()}
    if member.backend == "lmdb":  # RocksDB only has an estimate.
        amounts["used page bytes"] = int(metrics[USED_BYTES])
    return Usage(amounts, Counter(objects["types"]))


def read_metrics(member: MemberProcess) -> dict[str, float]:
    url = f"{member.client_url}/metrics"
    page = httpx.get(url, timeout=READY_S, verify=False, trust_env=False).text
    families = text_string_to_metric_families(page)
    return {each.name: each.value for family in families for each in family.samples}


def file_sizes(directory: Path) -> dict[Path, int]:
    sizes = {}
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # The member deletes files at any time.
            if path.is_file():
                sizes[path] = path.stat().st_size
    return sizes
