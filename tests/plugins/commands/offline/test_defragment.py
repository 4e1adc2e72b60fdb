"""Offline defragmentation shrinks a stopped member's data directory."""

from __future__ import annotations

from pathlib import Path

import pytest

import revstore
from revstore.cli.main import main
from revstore.errors import ConfigError, LockedError
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.defragment import defragment


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_stopped_member_is_defragmented(
    tmp_path: Path, backend: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """``revstore ctl defrag --data-dir`` frees deleted data and keeps the rest."""
    data = tmp_path / "data"
    with revstore.open(data, backend=backend) as store:
        for number in range(50):
            store.put(b"large/%d" % number, bytes([number]) * 100_000)
        store.put(b"small", b"value")
        store.delete(prefix=b"large/")
        store.compact(store.revision)
        with pytest.raises(LockedError):
            defragment(data, PluginManager())
    assert main(["ctl", "defrag", "--data-dir", str(data)]) == 0
    assert f"defragmented {data}" in capsys.readouterr().out
    files = (data / "member" / backend).rglob("*")
    assert sum(file.stat().st_blocks * 512 for file in files) < 1_000_000
    with revstore.open(data, backend=backend) as store:
        assert store.get(b"small").value == b"value"  # type: ignore[union-attr]


def test_only_data_directories_are_defragmented(tmp_path: Path) -> None:
    """A path that is not a data directory is rejected and left untouched."""
    with pytest.raises(ConfigError, match="is not a revstore data directory"):
        defragment(tmp_path, PluginManager())
    assert not list(tmp_path.iterdir())
