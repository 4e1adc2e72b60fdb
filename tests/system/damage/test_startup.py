"""Startup mends the small files of a directory, and refuses without changing anything."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import revstore
from revstore.common.witness import WITNESS_NAME
from revstore.errors import CorruptionError
from revstore_member.replica.startup.manifest import SPARE
from tests.support.faults.damage import digest

pytestmark = pytest.mark.slow

WAL_OPTIONS = {"segment_bytes": 4096}


def put(path: Path, count: int = 1) -> int:
    with revstore.open(path, wal_options=WAL_OPTIONS) as store:
        for number in range(count):
            store.put(f"key-{number}", "v" * 1000)
        return store.revision


@pytest.mark.parametrize(
    "name", ["revstore.json", "member/wal/directory.id", "member/lmdb/directory.id"]
)
def test_small_files_are_mended(tmp_path: Path, name: str) -> None:
    """Their contents are stored more than once."""
    revision, path = put(tmp_path), tmp_path / name
    content = path.read_bytes()
    flipped = (
        content.replace(b"lmdb", b"lmdc") if b"lmdb" in content else b"-" + content[1:]
    )
    for damaged in (None, b"", bytes(len(content)), b"\xff" + content[1:], flipped):
        path.unlink() if damaged is None else path.write_bytes(damaged)
        assert put(tmp_path, 0) == revision
        assert path.read_bytes() == content


def test_lost_manifest_of_an_old_directory_is_reported(tmp_path: Path) -> None:
    """Without a spare, the directory is not mistaken for a new one or for etcd's."""
    put(tmp_path)
    for name in (SPARE, "revstore.json"):
        (tmp_path / name).unlink()
    with pytest.raises(CorruptionError, match=r"revstore\.json is missing"):
        put(tmp_path)


def test_lost_log_is_not_replaced_by_an_empty_one(tmp_path: Path) -> None:
    """An old directory has no witness, and its backend may have no data yet."""
    put(tmp_path)
    log = tmp_path / "member/wal"
    for path in (
        *log.glob("*.wal"),
        log / WITNESS_NAME,
        tmp_path / "member/lmdb/data.mdb",
    ):
        path.unlink()
    before = digest(tmp_path)
    for _ in range(2):
        with pytest.raises(CorruptionError, match="has lost its log files"):
            put(tmp_path)
    assert digest(tmp_path) == before


@pytest.mark.parametrize("part", ["wal", "lmdb"])
def test_older_copy_of_a_part_is_refused_untouched(tmp_path: Path, part: str) -> None:
    """The log and the backend are each intact, but they do not fit together."""
    data = tmp_path / "data"
    put(data)
    shutil.copytree(data / "member" / part, tmp_path / "older")
    put(data, 20)
    shutil.rmtree(data / "member" / part)
    (tmp_path / "older").rename(data / "member" / part)
    before = digest(data)
    with pytest.raises(CorruptionError, match=f"member/{part} .* is incomplete"):
        put(data)
    assert digest(data) == before
