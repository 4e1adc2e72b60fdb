"""Cleaners of old files skip a directory that they cannot lock."""

import os
import shutil
import subprocess

import pytest

import revstore
from revstore.common.platform import try_lock


def is_locked(directory):
    handle = os.open(directory, os.O_RDONLY)
    try:
        return not try_lock(handle)
    finally:
        os.close(handle)


@pytest.mark.parametrize("shared", [False, True])
def test_directories_are_locked_while_open(tmp_path, shared):
    """That includes a log outside the data directory."""
    data, log = tmp_path / "data", tmp_path / "log"
    with revstore.open(data, shared=shared, wal_dir=log):
        assert is_locked(data)
        assert is_locked(log)
    assert not is_locked(data)
    assert not is_locked(log)


def test_another_programs_lock_is_no_obstacle(tmp_path):
    """A cron job may run as ``flock DIRECTORY program``."""
    handle = os.open(tmp_path, os.O_RDONLY)
    assert try_lock(handle)
    with revstore.open(tmp_path) as store:
        assert store.put("key", "").revision == 2
    os.close(handle)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("systemd-tmpfiles"), reason="needs systemd")
def test_systemd_leaves_an_open_store_alone(tmp_path):
    """It deletes a file beside the store, but none inside."""
    area, rules = tmp_path / "area", tmp_path / "rules.conf"
    rules.write_text(f"d {area} - - - 0\n")  # Every file is old enough.
    with revstore.open(area / "data") as store:
        store.put("key", "")
        (area / "junk").touch()
        subprocess.run(["systemd-tmpfiles", "--clean", rules], check=True)
        assert not (area / "junk").exists()
    with revstore.open(area / "data") as store:
        assert store.get("key") is not None
