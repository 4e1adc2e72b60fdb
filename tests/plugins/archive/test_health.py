"""Real members that find holes, keep times and secrets, and replace one another."""

import re
import shutil
from datetime import UTC, datetime

import pytest

import revstore
from revstore.errors import CorruptionError, StorageError
from revstore_archive import backlog, commit_times
from revstore_archive.buckets import DirectoryBucket
from revstore_archive.catalog import read_tail
from revstore_archive.encryption_check import check_encryption
from revstore_archive.keys import new_key
from revstore_archive.options import open_archive, parse_options
from revstore_archive.segment_files import read_segments, single
from tests.plugins.archive.support import metrics_of, write
from tests.support.process import wait_for
from tests.support.server import start_server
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


@pytest.mark.parametrize("lost", ["log/000000000001", "parts/*/*", "bases/*"])
@pytest.mark.parametrize("when", ["running", "stopped"])
def test_hole_is_healed(lost, when, url, tmp_path, caplog):
    """A periodic check, or the next start, takes a new base and says so."""
    write(tmp_path / "data", None, "in the base")
    for value in ("first", "second"):
        write(tmp_path / "data", url, value)
    (path,) = (tmp_path / "archive").glob(f"*/*/{lost}")
    if when == "stopped":
        path.write_bytes(b"")
    interval = "20ms" if when == "running" else "1h"
    with open_store(tmp_path / "data", url, archive_check_interval=interval) as store:
        if when == "running":
            wait_for(lambda: metrics_of(store)["restorable_revision"], "a check")
            path.unlink()
            wait_for(lambda: metrics_of(store)["gaps_total"], "the hole", poll_s=0.02)
        state = state_of(store)
    assert spans(url)[0].has_base
    if (when, lost) != ("stopped", "bases/*"):  # That span only lacks a base.
        assert "cannot be restored; taking a new base backup" in caplog.text
    assert restored_state(url, tmp_path) == state
    assert restored_state(url, tmp_path, to_revision=4) == state


def test_abandoned_parts_make_room(url, tmp_path, monkeypatch):
    """A bucket with room for one base gets it, although the first attempt has failed."""
    put, failures = DirectoryBucket.put, [StorageError("simulated")]

    def put_if_there_is_room(bucket, name, data, **options):
        if "/bases/" in name and failures:
            raise failures.pop()
        if "/parts/" in name and any((tmp_path / "archive").glob("*/*/parts/*/*")):
            raise StorageError("the bucket is full")
        return put(bucket, name, data, **options)

    monkeypatch.setattr(DirectoryBucket, "put", put_if_there_is_room)
    with open_store(tmp_path / "data", url) as store:
        wait_archived(url, store.put("key", "value").revision)
    assert not failures


def test_panic_is_a_failure(url, tmp_path, monkeypatch):
    """An error that is no Exception shows in the metrics, and archiving goes on."""

    def panic(*arguments, **options):
        raise GeneratorExit

    with open_store(tmp_path / "data", url) as store:
        with monkeypatch.context() as patch:
            patch.setattr(DirectoryBucket, "put", panic)
            store.put("key", "value")
            wait_for(lambda: metrics_of(store)["failures_total"], "it", poll_s=0.02)
            assert metrics_of(store)["lag_seconds"] > 0
        state = state_of(store)
    assert restored_state(url, tmp_path) == state


@pytest.mark.parametrize("kept", [1, 0.75, 0])
def test_times_in_an_outage(kept, url, tmp_path, outage, capsys):
    """After a restart, each time restores exactly, or names the moments around it."""
    write(tmp_path / "data", url, "before")
    outage.set()
    with open_store(tmp_path / "data", url) as store:
        moments = [(store.put("k", "v").revision, datetime.now(UTC)) for _ in range(5)]
        store.put("k", "mistake")
    data = (path := tmp_path / "data" / "member" / commit_times.FILE).read_bytes()
    path.write_bytes(data[: int(kept * len(data))].ljust(len(data), b"\0"))
    outage.clear()
    open_store(tmp_path / "data", url).close()
    uncertain = 0
    for revision, moment in moments:
        flags = (f"--data-dir={tmp_path}/{revision}", f"--to-time={moment}")
        text = run(capsys, "restore", url, *flags)
        if found := re.search(r"is uncertain: .* between (\S+) and (\S+),", text):
            earliest, latest = map(datetime.fromisoformat, found.groups())
            assert earliest <= moment <= latest
            uncertain += 1
        else:
            assert f"is at revision {revision};" in text
    assert (uncertain == 0, uncertain == 5) == (kept == 1, kept == 0)


def test_time_after_the_end(url, tmp_path, capsys):
    """The archive cannot tell an idle store from one that could not upload."""
    write(tmp_path / "data", url, "value")
    text = run(capsys, "restore", url, f"--data-dir={tmp_path}/new", "--to-time=now")
    assert "warning: the archive ends at revision 2" in text


@pytest.mark.parametrize("has_times", [True, False])
def test_restart_keeps_a_full_backlog(has_times, url, tmp_path, outage, monkeypatch):
    """Also the backlog of a release that saved no times."""
    monkeypatch.setattr(backlog, "BYTES_MAX", 3_000_000)
    monkeypatch.setattr(backlog, "LOG_BATCH_BYTES", 50_000)
    write(tmp_path / "data", None, bytes(1_000_000))
    write(tmp_path / "data", url, "before")
    outage.set()
    with open_store(tmp_path / "data", url) as store:
        for _ in range(28):
            store.put("key", bytes(100_000))
        state = state_of(store)
    if not has_times:
        (tmp_path / "data" / "member" / commit_times.FILE).unlink()
    outage.clear()
    open_store(tmp_path / "data", url).close()
    assert len(spans(url)) == 1
    assert restored_state(url, tmp_path) == state


@pytest.mark.parametrize("store", ["the same", "a restored one", "an idle one"])
def test_plaintext_needs_a_flag(store, url, tmp_path, caplog):
    """Without its key, a member adds nothing to an encrypted archive."""
    pytest.importorskip("pyrage")
    (key := tmp_path / "key").write_text(new_key())
    write(data := tmp_path / "data", None, "secret")
    with open_store(data, url, archive_key_file=key) as first:
        if store != "an idle one":
            first.put("key", "secret too")
    if store == "a restored one":
        revstore.restore(url, data := tmp_path / "new", archive_key_file=key)
    before = files(tmp_path / "archive")
    state = write(data, url, "later")
    assert "is encrypted, so this member uploads nothing" in caplog.text
    assert files(tmp_path / "archive") == before
    open_store(data, url, archive_allow_plaintext=True).close()
    assert restored_state(url, tmp_path) == state


def test_encryption_check_skips_a_stand_in_base(url, tmp_path, monkeypatch):
    """Such a base has no ID and no parts, so ``parts//NUMBER`` would be requested."""
    open_store(tmp_path / "data", url).close()
    # Leave only segment 0, as a crash just after the start of the span would.
    for name in files(tmp_path / "archive"):
        if not name.endswith(single(0).path):
            (tmp_path / "archive" / name).unlink()
    (span,) = spans(url)
    assert [base.is_stand_in for base in span.bases] == [True]
    options, names = parse_options({"archive": url}), []
    monkeypatch.setattr(options.archive, "is_encrypted", names.append)
    check_encryption(options, read_tail(options.archive, span.name))
    assert set(names) == {f"{span.name}/{single(0).path}"}


def test_logins_are_not_archived(url, tmp_path):
    """A restart still recognises the segments as its own."""
    flags = {"archive": url, "bcrypt_cost": 4, "archive_close_timeout": "20s"}
    with start_server("lmdb", tmp_path / "data", **flags) as server:
        with revstore.connect(server.url) as client:
            client.auth.add_user("root", "password")
            client.auth.add_role("root")
            client.auth.grant_role("root", "root")
            client.auth.enable()
        for _ in range(2):
            with revstore.connect(
                server.url, user="root", password="password"
            ) as client:
                revision = client.put("key", b"\xa2\x3f").revision
            assert server.stop() == 0
            server.start()
    (span,) = spans(url)
    bodies = read_segments(open_archive(url, {}), span.name, 1, span.last_number, [])
    requests = [request for _, body in bodies for request in body.requests]
    assert sum(b"\xa2\x3f" in request for request in requests) == 2 == revision - 1
    first_lines = {
        data.partition(b"\n")[0] for data in files(tmp_path / "archive").values()
    }
    assert b"revstore-archive 3" in first_lines


def test_stores_without_a_base_restore_from_their_parents(url, tmp_path):
    """Each store loses its base, as if it had been stopped before the upload."""
    for name in "abc":
        if name != "a":
            revstore.restore(url, tmp_path / name)
        with open_store(tmp_path / name, url) as store:
            store.put(name, name, lease=store.lease(600))
            state = state_of(store)
        shutil.rmtree(tmp_path / "archive" / spans(url)[-1].name / "bases")
        assert restored_state(url, tmp_path) == state
    shutil.rmtree(tmp_path / "archive" / spans(url)[0].timeline)
    with pytest.raises(CorruptionError, match="no longer has its first state"):
        restored_state(url, tmp_path)


@pytest.mark.parametrize("target", [{}, {"to_revision": 2}])
def test_writes_after_a_restore(target, url, tmp_path, caplog, capsys):
    """Unless the restore was to leave changes out, the store and its restores warn."""
    with open_store(tmp_path / "a", url) as original:
        wait_archived(url, original.put("key", "restored").revision)
        revstore.restore(url, tmp_path / "b", **target)
        original.put("key", "left behind")
    write(tmp_path / "b", url, "replacement")
    text = run(capsys, "restore", url, f"--data-dir={tmp_path}/c")
    warning = "has changes up to revision 3 that this store lacks"
    assert (warning in caplog.text) == (warning in text) == (not target)


@pytest.mark.parametrize("starts_without_archive", [0, 1])
def test_bump_claims_no_skipped_revision(starts_without_archive, url, tmp_path, capsys):
    """The old timeline's later revisions stay restorable."""
    states = [write(tmp_path / "a", url, value) for value in "abc"]
    bump = ("--to-revision=2", "--bump-revision=1000", "--mark-compacted")
    run(capsys, "restore", url, f"--data-dir={tmp_path}/b", *bump)
    for _ in range(starts_without_archive):
        write(tmp_path / "b", None, "unarchived")
    write(tmp_path / "b", url, "bumped")
    assert restored_state(url, tmp_path, to_revision=3) == states[1]
