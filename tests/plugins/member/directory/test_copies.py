"""A copy of an open data directory is not a valid backup, and is rejected."""

from __future__ import annotations

import os
import shutil
import signal
import sys
from pathlib import Path

import pytest

import revstore
from revstore.errors import CorruptionError
from revstore_member.replica.startup import open_marker
from tests.support.process import run_command

CRASH_SCRIPT = """
import os, signal, sys
import revstore
store = revstore.open(sys.argv[1])
store.put("a", "1")
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture(autouse=True)
def no_tolerance(monkeypatch: pytest.MonkeyPatch) -> None:
    """Detect even a copy that is made immediately after opening."""
    monkeypatch.setattr(open_marker, "TOLERANCE_NS", 0)


def test_copy_of_an_open_directory_is_rejected(tmp_path: Path) -> None:
    """Every attempt to open the copy fails; the original is unaffected."""
    with revstore.open(tmp_path / "data") as store:
        store.put("a", "1")
        shutil.copytree(tmp_path / "data", tmp_path / "copy")
        for _ in range(2):
            with pytest.raises(CorruptionError, match="was copied while it was open"):
                revstore.open(tmp_path / "copy")
        store.put("a", "2")
    shutil.copytree(tmp_path / "data", tmp_path / "closed")
    with revstore.open(tmp_path / "closed") as store:
        assert store.count() == 1


@pytest.mark.slow
def test_killed_store_is_not_mistaken_for_a_copy(tmp_path: Path) -> None:
    """A killed store opens after mv or chown; a copy needs its marker removed."""
    run_command(
        sys.executable, "-c", CRASH_SCRIPT, tmp_path / "data", status=-signal.SIGKILL
    )
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    (tmp_path / "data").rename(tmp_path / "moved")
    os.chown(tmp_path / "moved" / open_marker.NAME, os.getuid(), os.getgid())
    with revstore.open(tmp_path / "moved") as store:
        assert store.count() == 1
    with pytest.raises(CorruptionError, match="remove "):
        revstore.open(tmp_path / "copy")
    (tmp_path / "copy" / open_marker.NAME).unlink()
    with revstore.open(tmp_path / "copy") as store:
        assert store.count() == 1
