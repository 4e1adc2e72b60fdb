"""Copies, restored stores and strangers at one URL."""

import re
import shutil

import pytest

import revstore
from revstore.errors import ConfigError, CorruptionError, StorageError
from revstore.interfaces.listener import CommittedBatch, LogPosition
from revstore.types import Entry
from revstore_archive import backlog, segments
from revstore_archive.bases import BaseUploader
from revstore_archive.buckets import DirectoryBucket
from revstore_member.backup.feed import MemberFeed
from tests.plugins.archive.support import take_over, write
from tests.support.process import wait_for
from tests.support.stores.archives import (
    files,
    open_store,
    restored_state,
    run,
    spans,
    state_of,
    wait_archived,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def short_memory(monkeypatch):
    """Members forget their entries after about three writes of 1 kB."""
    monkeypatch.setattr(backlog, "BYTES_MAX", 5000)
    monkeypatch.setattr(backlog, "LOG_BATCH_BYTES", 1)


def run_ahead(store, name):
    store.put_many([(f"{name}{number}", name) for number in range(3)])
    for _ in range(70):
        store.put(name, bytes(1000))


def timelines(url):
    return sorted({span.timeline for span in spans(url)})


@pytest.mark.parametrize("copied", ["before the archive", "after a segment"])
def test_copy_far_ahead_is_another_store(copied, url, tmp_path, short_memory):
    """A copy whose diverged entries are long gone stays out of the original's timeline."""
    write(tmp_path / "a", url if copied == "after a segment" else None, "common")
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    original = write(tmp_path / "a", url, "original")
    with revstore.open(tmp_path / "b") as store:
        run_ahead(store, "copy")
    before = files(tmp_path / "archive")
    copy = write(tmp_path / "b", url, "copy")
    old, new = timelines(url)
    assert before.items() <= files(tmp_path / "archive").items()
    assert restored_state(url, tmp_path, timeline=old) == original
    assert restored_state(url, tmp_path, timeline=new) == copy
    with pytest.raises(ConfigError, match="different stores"):
        revstore.restore(url, tmp_path / "new")


def test_copy_at_the_position_of_an_empty_segment(url, tmp_path):
    """Equal indexes, terms and revisions do not prove a common history."""
    write(tmp_path / "a", None, "common")
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    for name in "ab":
        write(tmp_path / name, None, name)
    open_store(tmp_path / "a", url).close()
    with pytest.raises(ConfigError, match="behind its archive"):
        open_store(tmp_path / "b", url)


@pytest.mark.parametrize("last_response", ["arrives", "is lost"])
def test_own_gap_continues_the_timeline(
    last_response, url, tmp_path, short_memory, monkeypatch
):
    """After a long outage and a restart, the original can still prove its history."""
    with monkeypatch.context() as patch, open_store(tmp_path / "a", url) as store:
        wait_archived(url, store.put("key", "before").revision)
        put, accepted = DirectoryBucket.put, [True] * (last_response == "is lost")

        def fail(*arguments, **options):
            if accepted and "/log/" in arguments[1]:
                put(*arguments, **options)
                accepted.pop()
            raise StorageError("timed out")

        patch.setattr(DirectoryBucket, "put", fail)
        store.put("key", "unanswered")
        wait_for(lambda: not accepted, "the last upload", poll_s=0.02)
        run_ahead(store, "unarchived")
    state = write(tmp_path / "a", url, "after")
    assert [span.name[-1] for span in spans(url)] == ["1", "2"]
    assert restored_state(url, tmp_path) == state


def test_cluster_without_proof(url, tmp_path, short_memory, monkeypatch, capsys):
    """A leader that cannot prove a gap starts a timeline, which restores by default."""
    monkeypatch.setattr(MemberFeed, "store_ids", lambda _: frozenset({1, 2, 3}))
    write(tmp_path / "follower", None, "first")
    shutil.copytree(tmp_path / "follower", tmp_path / "leader")
    write(tmp_path / "leader", url, "second")
    with revstore.open(tmp_path / "follower") as store:
        run_ahead(store, "unarchived")
    state = write(tmp_path / "follower", url, "after")
    assert len(timelines(url)) == 2
    assert restored_state(url, tmp_path) == state
    assert "gap in" in run(capsys, "archive", "list", url)


def test_running_original_leaves_a_span_that_a_copy_ended(url, tmp_path, short_memory):
    """If a copy continues after a gap, the original's later writes do not join it."""
    write(tmp_path / "a", url, "common")
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    with revstore.open(tmp_path / "b") as store:
        run_ahead(store, "copy")
    with open_store(tmp_path / "a", url) as store:
        take_over(store)
        copy = write(tmp_path / "b", url, "copy")
        store.put("key", "original")
        original = state_of(store)
    old, new = timelines(url)
    assert restored_state(url, tmp_path, timeline=old) == copy
    assert restored_state(url, tmp_path, timeline=new) == original


def test_base_of_a_copy_stays_out_of_the_span(url, tmp_path, monkeypatch):
    """A copy that has not yet noticed the fork cannot add a base backup either."""
    write(tmp_path / "a", url, "common")
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    (old,) = timelines(url)
    with open_store(tmp_path / "b", url) as store:
        take_over(store)
        original = write(tmp_path / "a", url, "original")
        monkeypatch.setattr(segments.SegmentUploader, "_maybe_upload", lambda *_: False)
        store.put("key", "copy")
        revision = store.put("key", "copy again").revision
        monkeypatch.setattr(
            BaseUploader,
            "_is_due",
            lambda _, __, base: base.position.revision < revision,
        )
        wait_archived(url, revision)
    assert restored_state(url, tmp_path, timeline=old) == original


def test_idle_store_is_not_replaced_by_a_newer_one(url, tmp_path, capsys, caplog):
    """A restore lists unrelated stores, and each listed choice works."""
    revstore.open(tmp_path / "b").close()  # An empty store would be refused.
    states = [write(tmp_path / name, url, name) for name in "ab"]
    assert caplog.text.count("also has another store's timeline") == 1
    for target in ([], ["--to-revision=2"], ["--to-time=now"]):
        error = run(
            capsys, "restore", url, f"--data-dir={tmp_path}/new", *target, status=1
        )
        choices = re.findall(r"--timeline (\S+) has revision 1 .* to revision 2", error)
        assert choices == timelines(url)
    assert [restored_state(url, tmp_path, timeline=c) for c in choices] == states
    for command in ("list", "verify"):
        assert "warning: the archive has timelines of" in run(
            capsys, "archive", command, url
        )


def test_descendants_are_not_ambiguous(url, tmp_path, capsys):
    """Each restored store supersedes its ancestors, even if one of them is deleted."""
    write(tmp_path / "a", url, "a")
    revstore.restore(url, tmp_path / "b")
    write(tmp_path / "b", url, "b")
    bump = ("--bump-revision=1000", "--mark-compacted")
    run(capsys, "restore", url, f"--data-dir={tmp_path}/c", *bump)
    state = write(tmp_path / "c", url, "c")
    assert restored_state(url, tmp_path) == state
    shutil.rmtree(tmp_path / "archive" / timelines(url)[1])
    assert restored_state(url, tmp_path) == state


def test_newest_timeline_without_a_base(url, tmp_path, capsys):
    """No older state passes for the newest; the error names what can be restored."""
    write(tmp_path / "a", url, "common")
    old = write(tmp_path / "a", url, "undone")
    revstore.restore(url, tmp_path / "b", to_revision=2, exact_revisions=True)
    revstore.open(tmp_path / "b").close()  # Or its parent would stand in for the base.
    write(tmp_path / "b", url, "instead")
    shutil.rmtree(tmp_path / "archive" / spans(url)[-1].name / "bases")
    with pytest.raises(CorruptionError, match="changes up to revision 3") as error:
        revstore.restore(url, tmp_path / "new")
    advice = r"moment that can be restored is revision 3 .*line (\S+) --to-time (\S+)"
    timeline, time = re.search(advice, str(error.value)).groups()
    assert restored_state(url, tmp_path, timeline=timeline, to_time=time) == old
    with pytest.raises(ConfigError, match="another write under that number"):
        revstore.restore(url, tmp_path / "new", to_revision=3)
    assert restored_state(url, tmp_path, to_revision=2)[2] == [(b"key", b"common")]


def test_request_of_the_v2_api_has_a_proof_too():
    """A log that was migrated from etcd 3.4 can end with a request in another format."""
    data = b"\x08\x07\x12\x03PUT"
    held = backlog.Backlog(LogPosition(0, 0, 1))
    held.add(CommittedBatch([Entry(1, 1, data=data)], [1], LogPosition(1, 1, 1)))
    assert held.last_request(1) == (1, 0)


@pytest.mark.parametrize("own_writes", [0, 9])
def test_forced_store_behind_its_archive(own_writes, url, tmp_path, outage, caplog):
    """The lost revisions are named, even if the store has used their numbers again."""
    write(tmp_path / "a", url, "common")
    shutil.copytree(tmp_path / "a", tmp_path / "survivor")
    for value in "xyz":
        lost = write(tmp_path / "a", url, value)
    outage.set()
    with open_store(tmp_path / "survivor", url, force_new_cluster=True) as store:
        for _ in range(own_writes):
            store.put("key", "new")
        outage.clear()
        take_over(store)
    (timeline,) = re.findall(r"revisions 3 to 5\. .* --timeline (\S+)\.", caplog.text)
    assert "another store" not in caplog.text
    assert restored_state(url, tmp_path, timeline=timeline) == lost
