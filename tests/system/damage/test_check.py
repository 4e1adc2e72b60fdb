"""``revstore check`` and its ``--salvage``."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

import revstore
from revstore.cli.main import main
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.check import check
from tests.support.faults.damage import digest, flip_pattern, overwrite
from tests.system.damage.small_store import HOSTILE_KEY, PAIRS, create, read

pytestmark = pytest.mark.slow


Run = Callable[..., tuple[int, str]]


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str]) -> Run:
    def run(*arguments: object) -> tuple[int, str]:
        status = main(["check", *map(str, arguments)])
        return status, "".join(capsys.readouterr())

    return run


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_intact_directory(tmp_path: Path, run: Run, backend: str) -> None:
    """The check passes and changes nothing; a salvage keeps even the history."""
    data = create(tmp_path / "data", backend)
    before = digest(data)
    status, text = run(data, "--salvage", tmp_path / "new")
    assert (status, "is intact" in text, "without loss" in text) == (0, True, True), (
        text
    )
    assert digest(data) == before
    for revision in (0, 4):
        assert read(tmp_path / "new", revision) == read(data, revision)
    assert run(tmp_path / "new")[0] == 0


def test_damaged_key_is_named_and_left_out(tmp_path: Path, run: Run) -> None:
    """All other keys keep their values, revisions and leases."""
    data = create(tmp_path / "data")
    expected = read(data)
    flip_pattern(data / "member/lmdb/data.mdb", expected.pop(HOSTILE_KEY).value)
    status, text = run(data)
    assert status == 1
    assert r"damaged key: 'key/\x1b[2J\xff'" in text
    assert "\x1b" not in text
    status, text = run(data, "--json", "--salvage", tmp_path / "new")
    document = json.loads(text)
    assert (status, document["intact"], document["keys"]) == (1, False, len(expected))
    assert [key["key_base64"] for key in document["damaged_keys"]] == ["a2V5LxtbMkr/"]
    assert document["salvage"]["losses"]
    assert read(tmp_path / "new") == expected
    with revstore.open(tmp_path / "new") as store:
        assert store.put("new", "1").revision == 6
        store.revoke(7)
        assert store.get("leased") is None


def test_complete_log_replaces_a_damaged_backend(tmp_path: Path, run: Run) -> None:
    """Nothing is lost if the log still has every entry."""
    data = create(tmp_path / "data", purge=False)
    expected = read(data)
    flip_pattern(data / "member/lmdb/data.mdb", PAIRS[HOSTILE_KEY])
    status, text = run(data, "--salvage", tmp_path / "new")
    assert (status, "without loss" in text) == (1, True)
    assert read(tmp_path / "new") == expected


def test_log_entries_after_damage_are_saved(tmp_path: Path, run: Run) -> None:
    """With the memory backend, everything comes from the log; one write is missing."""
    data = create(tmp_path / "data", "memory", purge=False)
    flip_pattern(max(data.rglob("*.wal")), b"leased")
    status, text = run(data, "--salvage", tmp_path / "new")
    assert status == 1
    assert ".wal is corrupt at offset" in text
    assert "salvage: log entries" in text
    saved = {key: pair.value for key, pair in read(tmp_path / "new").items()}
    assert saved == PAIRS | {b"last": b"2"}


def test_backup(tmp_path: Path, run: Run) -> None:
    """A damaged page of a backup costs only its own keys."""
    backup = tmp_path / "backup"
    with revstore.open(create(tmp_path / "data")) as store:
        store.backup(backup)
    assert run(backup) == (0, f"{backup} is intact: 303 readable keys at revision 5\n")
    offset = backup.read_bytes().index(PAIRS[b"key/150"])
    overwrite(backup, offset // 4096 * 4096, bytes(4096))
    status, text = run(backup, "--salvage", tmp_path / "new")
    assert (status, "SHA-256" in text, "is corrupt at page" in text) == (1, True, True)
    assert b"key/150" not in read(tmp_path / "new")
    assert b"last" in read(tmp_path / "new")
    backup.write_bytes(b"not a backup")
    assert run(backup)[0] == 1


def test_progress_rises_to_one(tmp_path: Path) -> None:
    """The progress bar gets several steps."""
    steps: list[float] = []
    check(create(tmp_path / "data"), PluginManager(), progress=steps.append)
    assert steps == sorted(steps)
    assert len(set(steps)) > 5
    assert steps[-1] == 1


def test_bad_arguments_change_nothing(tmp_path: Path, run: Run) -> None:
    """Each error says what is wrong."""
    data = create(tmp_path / "data")
    shutil.copytree(data, tmp_path / "other")
    before = digest(tmp_path)
    for arguments, message in (
        ((tmp_path / "absent",), "does not exist"),
        ((tmp_path,), "is not a revstore data directory"),
        ((data, "--salvage", tmp_path / "other"), "already contains data"),
        ((data, "--salvage", data / "new"), "is inside"),
    ):
        status, text = run(*arguments)
        assert (status, message in text) == (1, True), text
    assert digest(tmp_path) == before
    with revstore.open(data):
        assert "stop it first" in run(data)[1]


def test_defragmentation_refuses_damaged_data(tmp_path: Path) -> None:
    """Rewriting the file would destroy what a salvage can still read."""
    data = create(tmp_path / "data")
    flip_pattern(data / "member/lmdb/data.mdb", PAIRS[HOSTILE_KEY])
    before = digest(data)
    assert main(["ctl", "defrag", "--data-dir", str(data)]) == 1
    assert main(["migrate", str(data), "--data-dir", str(tmp_path / "new")]) == 1
    assert digest(data) == before
    assert not (tmp_path / "new").exists()
