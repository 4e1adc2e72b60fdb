"""Checks the log against a model under random calls and crashes."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import settings

from revstore.interfaces.wal import Wal
from revstore_conformance.wal.machine import CrashingWalMachine, WalMachine
from revstore_wal.files import Files, OsFiles
from revstore_wal.log import SegmentWal
from revstore_wal.options import SegmentOptions

SMALL = SegmentOptions(segment_bytes=4096, tail_bytes_max=1200, sample_bytes=600)


def make_segment(directory: Path, metadata: bytes, threaded: bool, files: Files) -> Wal:
    return SegmentWal(directory, metadata, threaded, SMALL, files)


class SimulatedMachine(CrashingWalMachine):
    """Runs the log on a simulated disk, with crashes."""

    def __init__(self) -> None:
        super().__init__(make_segment)


class RealMachine(WalMachine):
    """Runs the log with a thread and real files."""

    def __init__(self) -> None:
        self.parent = Path(tempfile.mkdtemp(prefix="revstore-wal-"))
        super().__init__(
            lambda: make_segment(self.parent / "wal", b"", True, OsFiles())
        )

    def teardown(self) -> None:
        super().teardown()
        shutil.rmtree(self.parent)


TestSimulated = pytest.mark.slow(SimulatedMachine.TestCase)
TestSimulated.settings = settings(max_examples=80, stateful_step_count=40)
TestReal = pytest.mark.slow(RealMachine.TestCase)
TestReal.settings = settings(max_examples=12, stateful_step_count=25)
