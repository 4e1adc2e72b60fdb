"""An archive that looks empty for a while, and then returns."""

import shutil

import pytest

from revstore.errors import ConfigError, PoisonedError, StorageError
from revstore_archive import backlog
from revstore_archive.buckets import DirectoryBucket
from revstore_archive.log_matching import LogMatcher
from tests.plugins.archive.support import write
from tests.support.process import wait_for
from tests.support.stores.archives import (
    open_store,
    restored_state,
    spans,
    state_of,
    wait_archived,
)
from tests.support.stores.mount import Mount

pytestmark = pytest.mark.slow


@pytest.fixture
def mount(tmp_path):
    return Mount(tmp_path)


def test_running_store_goes_on_without_a_gap(mount, tmp_path):
    """The writes from before the mount reach the real archive too."""
    write(tmp_path / "a", mount.url, "first")
    mount.hide()
    with open_store(tmp_path / "a", mount.url) as store:
        wait_archived(mount.url, store.put("key", "hidden").revision)
        state = state_of(store)
        mount.bring_back()
        wait_archived(mount.url, 3)
    assert len(spans(mount.url)) == 1
    assert restored_state(mount.url, tmp_path) == state


@pytest.mark.parametrize("name", ["log/2", "head", "parts/base/0"])
def test_upload_under_way_leaves_nothing_in_the_real_archive(name, mount, tmp_path):
    """The mount arrives after the writer has checked that its span is still there."""
    mount.hide()
    bucket = DirectoryBucket(tmp_path / "mnt" / "archive")
    bucket.put("timeline/span/log/1", b"")
    mount.bring_back()
    with pytest.raises(StorageError):
        bucket.put(f"timeline/span/{name}", b"")
    assert bucket.folders("") == []


@pytest.mark.parametrize("starts", [1, 3])
def test_store_finds_its_timeline_again(starts, mount, tmp_path, monkeypatch):
    """Its upload record is the proof, since its entries are gone."""
    monkeypatch.setattr(backlog, "BYTES_MAX", 1000)
    monkeypatch.setattr(backlog, "LOG_BATCH_BYTES", 1)
    write(tmp_path / "a", mount.url, "first")
    mount.hide()
    for _ in range(starts):
        with open_store(tmp_path / "a", mount.url) as store:
            for _ in range(10):
                store.put("key", bytes(500))
    mount.bring_back()
    state = write(tmp_path / "a", mount.url, "last")
    assert len({span.timeline for span in spans(mount.url)}) == 1
    assert restored_state(mount.url, tmp_path) == state


@pytest.mark.parametrize("is_old_disk", [False, True])
def test_both_timelines_end_up_in_one_archive(is_old_disk, mount, tmp_path):
    """They are one history, unless the second began with less than the first has."""
    write(tmp_path / "a", mount.url, "first")
    shutil.copytree(tmp_path / "a", tmp_path / "old")
    write(tmp_path / "a", mount.url, "second")
    mount.hide()
    state = write(tmp_path / ("old" if is_old_disk else "a"), mount.url, "hidden")
    shutil.copytree(tmp_path / "volume", tmp_path / "mnt", dirs_exist_ok=True)
    if is_old_disk:
        with pytest.raises(ConfigError, match="different stores"):
            restored_state(mount.url, tmp_path)
    else:
        assert restored_state(mount.url, tmp_path) == state


@pytest.mark.parametrize("read_errors", [0, 1])
def test_old_disk_stops_once_the_archive_is_mounted(
    read_errors, mount, tmp_path, monkeypatch
):
    """An archive that looked empty is checked again, even if the first attempt fails."""
    write(tmp_path / "a", mount.url, "first")
    shutil.copytree(tmp_path / "a", tmp_path / "old")
    newest = write(tmp_path / "a", mount.url, "second")
    mount.hide()

    errors = [StorageError("a read has failed")] * read_errors
    has_diverged = LogMatcher.has_diverged

    def fail_at_first(*arguments):
        if errors:
            raise errors.pop()
        return has_diverged(*arguments)

    monkeypatch.setattr(LogMatcher, "has_diverged", fail_at_first)

    def has_stopped():
        try:
            store.put("other", "value")
        except PoisonedError as exc:
            return str(exc)

    with open_store(tmp_path / "old", mount.url) as store:
        wait_archived(mount.url, store.put("key", "hidden").revision)
        mount.bring_back()
        assert "behind its archive" in wait_for(has_stopped, "a stop", poll_s=0.02)
    assert restored_state(mount.url, tmp_path) == newest
