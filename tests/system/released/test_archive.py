"""Archives of every release keep replaying to the states that their store had."""

import gzip
import json
import subprocess

import pytest

from revstore.version import PREVIOUS_RELEASE
from revstore_archive import catalog, merging
from revstore_archive.objects import FORMAT
from revstore_archive.plugin import open_history
from revstore_archive.times import parse_time
from revstore_commands.offline.replay import ScratchStore
from tests.support.releases import LEGACY_RELEASE, release
from tests.support.stores.archives import (
    open_store,
    restored_state,
    spans,
    state_of,
    wait_archived,
)
from tests.support.stores.released_data import unpack
from tests.system.released.archived import ARCHIVES

FILES = sorted(ARCHIVES.glob("*.json.gz"))
NEWEST_OF_EACH_FORMAT = ("bc133227", LEGACY_RELEASE, PREVIOUS_RELEASE)
"""The last earlier releases that wrote the archive formats 1, 2 and 3."""


def load(path):
    return json.loads(gzip.decompress(path.read_bytes()))


def write_objects(stored, root):
    for name, data in stored["objects"].items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(bytes.fromhex(data))


def test_every_format_has_a_plain_and_an_encrypted_archive():
    """A new format adds its fixtures."""
    stored = {(x["format"], bool(x["made_up_key"])) for x in map(load, FILES)}
    assert stored == {(n, key) for n in range(1, FORMAT + 1) for key in (False, True)}


@pytest.mark.slow
@pytest.mark.sample(*(f"{name}-*" for name in NEWEST_OF_EACH_FORMAT))
@pytest.mark.parametrize("path", FILES, ids=lambda path: path.name)
def test_stored_archive_replays_identically(path, tmp_path, monkeypatch):
    """After each kind of request, the hashes are those of the original store."""
    pytest.importorskip("pyrage")
    stored = load(path)
    key = {"archive-key-file": tmp_path / "key"} if stored["made_up_key"] else {}
    write_objects(stored, tmp_path)
    (tmp_path / "key").write_text(stored["made_up_key"])
    end_us = parse_time(stored["moments"][-1][0])
    monkeypatch.setattr("revstore_archive.options.now_us", lambda: end_us)
    for time, expected in stored["moments"]:
        values = {"to-time": time, **key}
        history = open_history(f"file://{tmp_path}", values)
        with ScratchStore(tmp_path) as store:
            history.replay(store, tmp_path, lambda size: None)
            found = store.hashes()
        assert [found.revision, found.kv, found.system] == expected, time


@pytest.mark.slow
def test_legacy_release_refuses_entries_under_etcds_rules(tmp_path):
    """It would replay them to other users and leases."""
    write_objects(load(ARCHIVES / "format-3-plain.json.gz"), tmp_path / "archive")
    restore = ("restore", f"file://{tmp_path}/archive", f"--data-dir={tmp_path}/data")
    command = [*release(LEGACY_RELEASE, tmp_path / "release"), *restore]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode != 0
    assert "upgrade revstore" in result.stderr


@pytest.mark.slow
def test_member_continues_its_released_archive(tmp_path, monkeypatch):
    """The directory and its archive are from release 0.3, after two puts.

    The span goes on without a gap, and old and new segments merge.
    """
    monkeypatch.setattr(merging, "FAN_IN", 4)
    monkeypatch.setattr(catalog, "SEGMENTS_PER_HEAD", 1)
    root = unpack(ARCHIVES / "bc133227-member.tar.gz", tmp_path)
    url = f"file://{root}/archive"
    with open_store(root / "data", url, archive_base_interval="36500d") as store:
        while any(root.glob("archive/*/*/log/000000000001")):
            wait_archived(url, store.put("key", "new").revision)
        state = state_of(store)
    assert [len(span.bases) for span in spans(url)] == [1]
    assert restored_state(url, tmp_path) == state
    assert restored_state(url, tmp_path, to_revision=2)[2] == [(b"key", b"a")]
