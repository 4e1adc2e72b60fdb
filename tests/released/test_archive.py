"""Archives of every format keep replaying to the states that their store had."""

import gzip
import json
from pathlib import Path

import pytest

from revstore.offline.replay import ScratchStore
from revstore_archive.objects import FORMAT
from revstore_archive.plugin import open_history
from revstore_archive.times import parse_time


@pytest.mark.slow
@pytest.mark.parametrize("number", range(1, FORMAT + 1))
def test_stored_archive_replays_identically(number, tmp_path, monkeypatch):
    """After each kind of request, the hashes are those of the original store."""
    pytest.importorskip("pyrage")
    path = Path(__file__).parent / "data" / f"archive-{number}.json.gz"
    stored = json.loads(gzip.decompress(path.read_bytes()))
    for name, data in stored["objects"].items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(bytes.fromhex(data))
    (tmp_path / "key").write_text(stored["made_up_key"])
    end_us = parse_time(stored["moments"][-1][0])
    monkeypatch.setattr("revstore_archive.options.now_us", lambda: end_us)
    for time, expected in stored["moments"]:
        values = {"to-time": time, "archive-key-file": tmp_path / "key"}
        history = open_history(f"file://{tmp_path}", values)
        with ScratchStore(tmp_path) as store:
            history.replay(store, tmp_path, lambda size: None)
            found = store.hashes()
        assert [found.revision, found.kv, found.system] == expected, time
