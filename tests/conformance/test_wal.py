"""The "segment" WAL satisfies its contract on a simulated disk with failures."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from revstore.interfaces.wal import Wal
from revstore_conformance.harness import short_name
from revstore_conformance.subject import find
from revstore_conformance.wal import clauses
from revstore_conformance.wal.simulated import SimulatedHarness
from revstore_wal.files import Files
from revstore_wal.log import SegmentWal

# The simulated disk is in memory, so memory use cannot be checked.
CHECKS = [c for c in clauses.CHECKS if c is not clauses.check_w12_memory_is_bounded]


@pytest.fixture
def harness(tmp_path: Path) -> SimulatedHarness:
    """The "segment" plugin with small files, on a simulated disk."""
    options: Any = find("segment").harness(tmp_path).plugin_options()

    def make(directory: Path, metadata: bytes, threaded: bool, files: Files) -> Wal:
        return SegmentWal(directory, metadata, threaded, options, files)

    return SimulatedHarness(make)


@pytest.mark.parametrize("check", CHECKS, ids=short_name)
def test_simulated_disk(check: clauses.Check, harness: SimulatedHarness) -> None:
    """The log passes the check despite torn writes and failed syncs."""
    check(harness)
