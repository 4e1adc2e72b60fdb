"""All shipped plugins and examples satisfy their contracts."""

from __future__ import annotations

import gc
import re
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from revstore.plugin.sources import BUILTIN
from revstore_conformance.harness import (
    Check,
    Subject,
    collect_checks,
    find,
    short_name,
)
from revstore_conformance.testing import conformance_test
from revstore_conformance.wal import clauses, simulated
from revstore_wal.files import Files
from revstore_wal.log import SegmentWal

MIB = 1024 * 1024

VARIANTS: dict[str, dict[str, Any]] = {
    "lmdb-engine-1.0": {"engine": "1.0"},
    "lmdb-small-map": {"map_bytes": MIB},
    "rocksdb-small-buffers": {
        "write_buffer_bytes": MIB // 4,
        "block_cache_bytes": MIB,
        "bloom_bits": 0,
    },
}

EXAMPLES = {
    "sqlite": "backend",
    "plainlmdb": "backend",
    "sqlitelog": "wal",
    "sharedfile": "consensus",
    "aiotcp": "transport",
    "percall": "transport",
    "single": "consensus",
}

COSTLY = re.compile(
    "random_faults|any_size|any_number|large_[ab]|outlives|restarts|read_errors|works_in"
    "|_tls_|stay_cheap|than_memory|leak_nothing|incomplete|special_keys_|damage_is_det"
    "|long_outage|random_schedules|many_calls|many_messages"
)
"""Checks that run at full scale only with ``--long``."""
LONG_TRANSPORT_CHECKS = re.compile("_tls|times_out|leak_nothing|long_outage|shortage")
"""Without ``--long``, only the default transport runs these."""
SAMPLED = pytest.mark.sample(every=7)
"""For examples and variants. The built-in plugins' defaults run every other check."""


def is_long(subject: Subject, check: str) -> bool:
    if subject.name == "rocksdb":
        return check == "repeated_calls_leak_nothing"
    if subject.name == "grpc":
        return check == "t14_works_in_members_with_tls"
    if subject.name == "grpcio" and check in ("h04_random_schedules", "t01_many_calls"):
        return True
    return subject.kind == "transport" and bool(LONG_TRANSPORT_CHECKS.search(check))


@contextmanager
def tolerating_lost_accepts() -> Iterator[None]:
    """asyncio leaves a socket to the collector if its server closes during the accept."""
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        yield
        gc.collect()


def shipped_test(subject: Subject) -> Any:
    checks = subject.checks()
    cases = [
        pytest.param(name, marks=[pytest.mark.long] if is_long(subject, name) else [])
        for name in checks
    ]

    @pytest.mark.slow
    @pytest.mark.parametrize("name", cases)
    def test(name: str, tmp_path: Path, long_run: bool) -> None:
        """The plugin satisfies its contract."""
        quick = not long_run and bool(subject.quick or COSTLY.search(name))
        may_lose_accepts = subject.name in EXAMPLES and "random_schedules" in name
        with tolerating_lost_accepts() if may_lose_accepts else nullcontext():
            conformance_test(replace(subject, quick=quick))(checks[name], tmp_path)

    return test


for _name, _kind in EXAMPLES.items():
    _example = Subject(
        kind=_kind, module=f"revstore_{_name}.plugin", name=_name, quick=True
    )
    globals()[f"test_{_name}"] = SAMPLED(shipped_test(_example))
# See tests/plugins/postgres and test_layer_suite.py for those that are left out.
for _name in sorted(BUILTIN.keys() - {"postgres", "encrypt"}):
    globals()[f"test_{_name}"] = shipped_test(find(_name))
for _name, _options in VARIANTS.items():
    _variant = find(_name.partition("-")[0], options=_options, quick=True)
    globals()[f"test_{_name}"] = SAMPLED(shipped_test(_variant))


@pytest.mark.parametrize("check", collect_checks(clauses, simulated), ids=short_name)
def test_segment_on_simulated_disk(check: Check, tmp_path: Path) -> None:
    """The "segment" WAL satisfies its contract despite torn writes and failed syncs."""
    options = find("segment").harness(tmp_path).plugin_options()

    def make(path: Path, metadata: bytes, threaded: bool, files: Files) -> SegmentWal:
        return SegmentWal(path, metadata, threaded, options, files)

    check(simulated.SimulatedHarness(make))
