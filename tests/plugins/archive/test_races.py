"""Sequences of events after which a restore could give a wrong state, or none."""

import shutil
from datetime import UTC, datetime
from threading import Event

import pytest

import revstore
from revstore.errors import ConfigError
from revstore_archive import retention
from revstore_archive.bases import BaseUploader
from revstore_archive.options import open_archive
from revstore_archive.plugin import initial_history
from revstore_archive.segments import SegmentUploader
from tests.plugins.archive.support import take_over, write, write_with_bases
from tests.support.stores.archives import (
    open_store,
    restored_state,
    spans,
    state_of,
    wait_archived,
)

pytestmark = pytest.mark.slow


def test_expired_time_is_not_taken_from_an_older_timeline(url, tmp_path):
    """A time that the retention has removed is refused, although older ones remain."""
    with open_store(tmp_path / "old", url) as store:
        store.put("key", "old")
        old = state_of(store)
    between = datetime.now(UTC)
    revstore.restore(url, tmp_path / "new")
    with open_store(tmp_path / "new", url, archive_base_interval="1ns") as store:
        write_with_bases(store, url, 1)
        expired = datetime.now(UTC)
        write_with_bases(store, url, 1)
    span = spans(url)[-1]
    retention.expire(open_archive(url, {}), span.timeline, span.bases[-1].time_us)
    with pytest.raises(ConfigError, match="is not in the archive"):
        restored_state(url, tmp_path, to_time=expired)
    assert restored_state(url, tmp_path, to_time=between) == old


def write_ahead_of_the_segments(path, url):
    """Put a key that reaches the archive only in a base, as older archives may have."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SegmentUploader, "_maybe_upload", lambda *_: False)
        patch.setattr(BaseUploader, "_upload_segments_to", lambda *_: 0)
        with open_store(path, url) as store:
            revision = store.put("key", "only in the base").revision
            patch.setattr(
                BaseUploader,
                "_is_due",
                lambda _, __, base: base.position.revision < revision,
            )
            wait_archived(url, revision)


def take_over_and_write(path, url):
    """Write to a store once it has chosen its span; return its last state."""
    with open_store(path, url) as store:
        take_over(store)
        for number in range(3):
            store.put(f"later{number}", "value")
        return state_of(store)


@pytest.mark.parametrize("earlier_starts", [0, 6])
def test_fork_between_the_last_segment_and_a_base(earlier_starts, url, tmp_path):
    """A survivor that lacks a base's last entries does not continue that base's span."""
    with open_store(tmp_path / "lost", url) as store:
        store.put("key", "common")
    shutil.copytree(tmp_path / "lost", tmp_path / "survivor")
    write_ahead_of_the_segments(tmp_path / "lost", url)
    for _ in range(earlier_starts):  # Each adds an entry, in a new term.
        revstore.open(tmp_path / "survivor").close()
    state = take_over_and_write(tmp_path / "survivor", url)
    assert restored_state(url, tmp_path, timeline=spans(url)[1].timeline) == state


def test_base_ahead_of_the_segments_is_continued(url, tmp_path):
    """A member that has all of a base's entries uploads the missing segments."""
    with open_store(tmp_path / "data", url) as store:
        store.put("key", "first")
    write_ahead_of_the_segments(tmp_path / "data", url)
    state = take_over_and_write(tmp_path / "data", url)
    assert len(spans(url)) == 1
    assert restored_state(url, tmp_path) == state


def test_lost_segment_is_not_written_again(url, tmp_path):
    """A base skips the segments before it, so their numbers are never reused."""
    with open_store(tmp_path / "data", url, archive_base_interval="1ns") as store:
        write_with_bases(store, url, 2)
    folder = tmp_path / "archive" / spans(url)[0].name
    for path in (folder / "head", max(folder.glob("log/*"))):
        path.unlink()
    with open_store(tmp_path / "data", url) as store:
        store.put("key", "later")
        state = state_of(store)
    assert restored_state(url, tmp_path) == state


def test_base_with_missing_parts_is_replaced(url, tmp_path, monkeypatch):
    """If a deposed leader deletes the parts of an upload, another base follows."""
    archive, was_deleted = open_archive(url, {}), Event()
    write = type(archive).write

    def write_after_cleanup(self, name, *arguments, **options):
        if "/bases/" in name and not was_deleted.is_set():
            was_deleted.set()
            retention.delete_unfinished(archive, name.partition("/bases/")[0])
        return write(self, name, *arguments, **options)

    monkeypatch.setattr(type(archive), "write", write_after_cleanup)
    with open_store(tmp_path / "data", url) as store:
        store.put("key", "value")
        state = state_of(store)
    assert was_deleted.is_set()
    assert restored_state(url, tmp_path) == state


def test_empty_start_needs_an_empty_archive(url, tmp_path, caplog):
    """A directory that is not mounted, or a URL that is too short, is no new archive."""
    with pytest.raises(ConfigError, match=r"does not exist.*mounted.*create"):
        initial_history({"archive": url})
    (tmp_path / "archive" / "lost+found").mkdir(parents=True)
    assert initial_history({"archive": url}) is None
    assert "nothing to restore" in caplog.text
    write(tmp_path / "data", f"{url}/prod", "value")
    with pytest.raises(ConfigError, match=f"did you mean {url}/prod"):
        initial_history({"archive": url})


def test_vanished_archive_is_reported(url, tmp_path, caplog):
    """A member that has archived before warns if its timeline is gone."""
    write(tmp_path / "data", url, "first")
    shutil.rmtree(tmp_path / "archive")
    state = write(tmp_path / "data", url, "second")
    assert "timeline is not in the archive" in caplog.text
    assert restored_state(url, tmp_path) == state
