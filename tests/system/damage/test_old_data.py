"""Data of older releases can be checked and salvaged."""

from __future__ import annotations

import gzip
import os
import subprocess
from pathlib import Path

import pytest

import revstore
from revstore.errors import CorruptionError
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.salvage import salvage
from revstore_library.embedded.settings import make_settings
from tests.support.faults.damage import digest
from tests.support.process import REVSTORE, run_command
from tests.support.stores.released_data import DATA, contents, expected, files, unpack

pytestmark = pytest.mark.slow


@pytest.mark.sample(every=4)
@pytest.mark.parametrize(
    "archive", files("embedded-*-killed.tar.gz") + files("*.db.gz")
)
def test_old_data_is_intact_and_salvaged_whole(archive: Path, tmp_path: Path) -> None:
    """The check raises no false alarm, and converts nothing in place."""
    if archive.name.endswith(".db.gz"):
        source = tmp_path / "backup"
        source.write_bytes(gzip.decompress(archive.read_bytes()))
    else:
        source = unpack(archive, tmp_path)
    before = digest(source)
    saved = salvage(source, make_settings(tmp_path / "new"), PluginManager())
    assert (saved.report.problems, saved.losses) == ([], [])
    assert digest(source) == before
    if "2bec8c6d/embedded-lmdb" in str(archive):
        assert saved.report.has_old_rows
    wanted = expected(archive)["contents"]
    last = wanted["revisions"][1]
    with revstore.open(tmp_path / "new") as store:
        assert contents(store, last) == wanted
        # Only a backup may lack later writes, so only its salvage jumps.
        has_jumped = store.put("new", "1").revision > last + 1
        assert has_jumped == source.is_file()


@pytest.mark.parametrize("archive", files("embedded-lmdb-killed.tar.gz"))
def test_old_log_that_was_cut_short_is_refused(archive: Path, tmp_path: Path) -> None:
    """It has no witness, but a torn write cannot shrink a file."""
    directory = unpack(archive, tmp_path)
    log = max(directory.rglob("*.wal"))
    os.truncate(log, len(log.read_bytes().rstrip(b"\0")) - 3)
    before = digest(directory)
    with pytest.raises(CorruptionError, match=log.name):
        revstore.open(directory)
    assert digest(directory) == before


def test_log_that_is_elsewhere_is_asked_for(tmp_path: Path) -> None:
    """0.1 did not record its ``wal-dir``, so an intact member looks damaged without it."""
    source = unpack(DATA / "8fb6e99" / "embedded-lmdb-killed.tar.gz", tmp_path)
    (source / "member" / "wal").rename(tmp_path / "wal")
    assert "--wal-dir" in run_command(REVSTORE, "check", source, status=1)
    migrate = REVSTORE, "migrate", source, "--data-dir", tmp_path / "new"
    refusal = subprocess.run(migrate, capture_output=True, text=True)
    assert "--from-wal-dir" in refusal.stderr
    run_command(REVSTORE, "check", source, "--wal-dir", tmp_path / "wal")
