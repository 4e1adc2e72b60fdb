"""Archiving an embedded store, and restoring it."""

import json
import re
import shutil
from datetime import UTC, datetime
from functools import partial

import pytest

import revstore
from revstore.errors import ConfigError, CorruptionError, FormatError
from revstore_archive import backlog, bases, objects, reader, retention
from revstore_archive.buckets import DirectoryBucket
from revstore_archive.headers import Head
from revstore_archive.options import open_archive
from tests.plugins.archive.support import metrics_of, write_with_bases
from tests.support.process import wait_for
from tests.support.stores.archives import (
    files,
    open_store,
    restored,
    restored_state,
    run,
    spans,
    state_of,
    wait_archived,
)

pytestmark = pytest.mark.slow


@pytest.mark.sample("s3")
def test_every_moment_by_time_and_revision(any_url, tmp_path):
    """Each moment is restored exactly, also those that change no revision."""
    moments, first_states = [], {}
    with open_store(tmp_path / "data", any_url) as store:
        for change in [
            lambda: store.put("a", "1"),
            lambda: store.lease(500, lease_id=7),
            lambda: store.put("b", "2", lease=7),
            lambda: store.put("a", "3"),
            lambda: store.compact(4),
            lambda: store.revoke(7),
            lambda: store.delete(prefix=""),
        ]:
            change()
            moments.append((datetime.now(UTC), state_of(store)))
            first_states.setdefault(store.revision, moments[-1][1])
    for time, state in moments:
        assert restored_state(any_url, tmp_path, to_time=time) == state
    for revision, state in first_states.items():
        assert restored_state(any_url, tmp_path, to_revision=revision) == state
    for backend in ("lmdb", "rocksdb", "memory"):
        assert restored_state(any_url, tmp_path, backend=backend) == moments[-1][1]
    with pytest.raises(ConfigError, match=r"(?s)revision 7 is not in.*to revision 6"):
        revstore.restore(any_url, tmp_path / "new", to_revision=7)
    with pytest.raises(ConfigError, match="is not in the archive"):
        revstore.restore(any_url, tmp_path / "new", to_time="1h ago")
    with pytest.raises(ConfigError, match="is in the future"):
        revstore.restore(any_url, tmp_path / "new", to_time="2999-01-01 00:00Z")


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_existing_store_and_idle_restarts(backend, url, tmp_path, monkeypatch):
    """Existing data becomes the base, restarts leave no gap, and idling adds nothing."""
    monkeypatch.setattr(bases, "PART_BYTES", 1)
    with revstore.open(tmp_path / "data", backend=backend) as store:
        store.put_many([(f"old{n}", bytes(10_000)) for n in range(60)])
    for number in range(2):
        with open_store(tmp_path / "data", url) as store:
            store.put("new", f"{number}")
            state = state_of(store)
    assert sum(map(len, files(tmp_path / "archive").values())) < 60_000  # Compressed.
    idle = partial(open_store, tmp_path / "data", url, archive_base_interval="1ns")
    with idle():
        wait_for(lambda: list(tmp_path.glob("archive/*/*/bases/0*"))[1:], "a new base")
    before = files(tmp_path / "archive")
    with idle() as store:
        wait_for(lambda: metrics_of(store)["restorable_revision"], "the first check")
    assert files(tmp_path / "archive") == before
    assert len(spans(url)) == 1
    assert restored_state(url, tmp_path) == state


def test_short_outage_is_caught_up_after_a_restart(url, tmp_path, outage):
    """The log keeps the entries that the bucket refused, even past snapshot markers."""
    with open_store(tmp_path / "data", url, snapshot_count=1) as store:
        wait_archived(url, store.put("a", "1").revision)
        outage.set()
        for number in range(30):
            store.put(f"{number}", bytes(100_000))
        state = state_of(store)
    outage.clear()
    open_store(tmp_path / "data", url).close()
    assert len(spans(url)) == 1
    assert restored_state(url, tmp_path) == state


def test_long_outage_leaves_a_gap(url, tmp_path, outage, monkeypatch, capsys):
    """Memory and the log stay bounded; a new base follows, and the gap is reported."""
    monkeypatch.setattr(backlog, "BYTES_MAX", 300_000)
    with open_store(tmp_path / "data", url, snapshot_count=1) as store:
        wait_archived(url, store.put("a", "1").revision)
        before = state_of(store)
        outage.set()
        for _ in range(60):
            store.put("b", bytes(100_000))
        in_gap = datetime.now(UTC)
        store.sync()
        values = metrics_of(store)
        assert values["backlog_bytes"] <= 300_000
        assert values["lag_seconds"] > 0
        assert store.run(lambda replica: replica.wal.first_index()) > 30
        outage.clear()
        wait_archived(url, store.revision)
        store.put("c", "1")
        after = state_of(store)
    assert restored_state(url, tmp_path) == after
    assert restored_state(url, tmp_path, to_revision=2) == before
    for target in ({"to_revision": 30}, {"to_time": in_gap}):
        with pytest.raises(ConfigError, match="is not in the archive"):
            revstore.restore(url, tmp_path / "new", **target)
    listing = run(capsys, "archive", "list", url)
    assert re.search("gap in .*: between revision 2 at .* and revision 62 at", listing)
    assert "is intact" in run(capsys, "archive", "verify", url)


@pytest.mark.sample("file")
def test_two_stores_at_one_url(any_url, tmp_path, capsys):
    """Stores with equal flags keep apart, and a restore must name one of them."""
    options = {"archive_retention": "1ms", "archive_base_interval": "1ns"}
    revstore.open(tmp_path / "b").close()  # An empty store would be refused.
    with open_store(tmp_path / "a", any_url) as a:
        wait_archived(any_url, a.put("owner", "a").revision)
        with open_store(tmp_path / "b", any_url, **options) as b:
            for _ in range(3):
                b.put("owner", "b")
            states = [None, state_of(b)]
        a.put("owner", "a again")
        states[0] = state_of(a)
    with pytest.raises(ConfigError, match=r"different stores.*--timeline"):
        revstore.restore(any_url, tmp_path / "new")
    output = run(capsys, "archive", "list", any_url, "--json")
    listing, _, warning = output.partition("warning: ")
    assert "different stores" in warning
    rows = json.loads(listing)
    assert rows[0]["from_revision"] == 1
    for row, state in zip(rows, states, strict=True):
        assert restored_state(any_url, tmp_path, timeline=row["timeline"][-8:]) == state


@pytest.mark.parametrize("origin", ["restore", "copy behind", "copy ahead"])
def test_fork_starts_a_new_timeline(origin, url, tmp_path):
    """A restored store or a forced copy changes no object of the original."""
    with open_store(tmp_path / "a", url) as store:
        store.put("key", "common")
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    with open_store(tmp_path / "a", url) as store:
        store.put("key", "first")
        store.put("key", "second")
        original = state_of(store)
    before = files(tmp_path / "archive")
    if origin == "restore":
        shutil.rmtree(tmp_path / "b")
        revstore.restore(url, tmp_path / "b", to_revision=2)
    elif origin == "copy ahead":
        with revstore.open(tmp_path / "b") as store:
            for _ in range(2):  # The same index, term and revision as the original.
                store.put("key", "other")
    is_copy = origin != "restore"
    with open_store(tmp_path / "b", url, force_new_cluster=is_copy) as store:
        wait_for(lambda: len(spans(url)) == 2, "a new span")
        store.put("key", "fork")
        fork = state_of(store)
    assert before.items() <= files(tmp_path / "archive").items()
    old, new = (span.timeline for span in spans(url))
    assert old != new
    chosen = {} if origin == "restore" else {"timeline": new}
    assert restored_state(url, tmp_path, **chosen) == fork
    assert restored_state(url, tmp_path, timeline=old) == original


def test_retention_keeps_every_later_moment(any_url, tmp_path, capsys):
    """After each cutoff, the state at the cutoff and all later ones can be restored."""
    with open_store(tmp_path / "data", any_url, archive_base_interval="1ns") as store:
        states = write_with_bases(store, any_url, 3)
    (span,) = spans(any_url)
    archive = open_archive(any_url, {})
    for base in span.bases[-3:]:
        retention.expire(archive, span.timeline, base.time_us - 1)
        assert spans(any_url)[0].bases[0].time_us < base.time_us
        retention.expire(archive, span.timeline, base.time_us)
        assert spans(any_url)[0].bases[0] == base
        for revision in range(base.position.revision, max(states) + 1):
            state = restored_state(any_url, tmp_path, to_revision=revision)
            assert state == states[revision]
    assert archive.bucket.folders(f"{span.name}/parts") == [base.id]
    assert len(archive.bucket.objects(f"{span.name}/log")) == 1
    assert "is intact" in run(capsys, "archive", "verify", any_url)


def test_member_applies_the_retention(url, tmp_path):
    """A running member deletes expired bases and spans, but never the last base."""
    with open_store(tmp_path / "data", url) as store:
        store.put("a", "1")
    max((tmp_path / "archive").glob("*/*/log/*")).unlink()  # This ends the span.
    options = {"archive_retention": "1ms", "archive_base_interval": "1ns"}
    with open_store(tmp_path / "data", url, **options) as store:
        write_with_bases(store, url, 2)
        wait_for(lambda: [len(span.bases) for span in spans(url)] == [1], "expiry")
        state = state_of(store)
    assert spans(url)[0].name.endswith("/000002")
    assert restored_state(url, tmp_path) == state


DAMAGE = {
    "missing": lambda path: path.unlink(),
    "truncated": lambda path: path.write_bytes(path.read_bytes()[:-1]),
    "altered": lambda path: path.write_bytes(path.read_bytes().replace(b"{", b"[", 1)),
}


@pytest.mark.parametrize("kind", DAMAGE)
def test_damage_names_the_newest_restorable_moment(kind, url, tmp_path, capsys):
    """Damage to any needed object fails cleanly, and the advice in the error works."""
    states = {}
    revstore.open(tmp_path / "data").close()  # A new store's span would need no base.
    with open_store(tmp_path / "data", url) as store:
        states[store.revision] = state_of(store)
        for number in range(3):
            wait_archived(url, store.put("key", f"{number}").revision)
            states[store.revision] = state_of(store)
    root, target = tmp_path / "archive", tmp_path / "new"
    unneeded = ("/head", "/log/000000000000")
    needed = {n: data for n, data in files(root).items() if not n.endswith(unneeded)}
    assert {"/log/" in name for name in needed} == {True, False}
    for name, data in needed.items():
        DAMAGE[kind](root / name)
        error = run(capsys, "restore", url, f"--data-dir={target}", status=1)
        assert name in error or "has no base backup" in error
        assert sorted(path.name for path in tmp_path.iterdir()) == ["archive", "data"]
        run(capsys, "archive", "verify", url, status=1)
        if "/log/" in name:
            revision, time = re.search(
                r"is revision (\d+).*-time (\S+)", error
            ).groups()
            assert int(revision) == int(name[-3:])
            with restored(url, tmp_path, to_time=time) as store:
                assert store.revision == int(revision)
                assert state_of(store) == states[store.revision]
        else:
            assert "no earlier moment can be restored" in error
        (root / name).write_bytes(data)


def test_older_base_replaces_a_damaged_one(url, tmp_path, capsys):
    """A restore falls back to the previous base, and says so."""
    with open_store(tmp_path / "data", url, archive_base_interval="1ns") as store:
        write_with_bases(store, url, 2)
    max((tmp_path / "archive").glob("*/*/parts/*/*")).unlink()
    text = run(capsys, "restore", url, f"--data-dir={tmp_path}/new")
    assert "is missing; the restore did not need it" in text
    assert "is at revision 3;" in text
    assert "has missing objects" in run(capsys, "archive", "list", url)


def test_member_recovers_from_a_lost_last_segment(url, tmp_path):
    """A new span follows, and the damaged one does not hide its revisions."""
    with open_store(tmp_path / "data", url) as store:
        store.put("a", "1")
    max((tmp_path / "archive").glob("*/*/log/*")).unlink()
    with open_store(tmp_path / "data", url) as store:
        store.put("a", "2")
        state = state_of(store)
    assert restored_state(url, tmp_path, to_revision=3) == state


def test_verify_compares_hashes(url, tmp_path, capsys, monkeypatch):
    """A replay that gives other values at the right revisions is detected."""
    with open_store(tmp_path / "data", url, archive_base_interval="1ns") as store:
        write_with_bases(store, url, 2)
    segments = reader.SpanReader.segments

    def altered(self):
        for header, body in segments(self):
            body.requests[-1] = body.requests[-1].replace(b"value", b"other")
            yield header, body

    monkeypatch.setattr(reader.SpanReader, "segments", altered)
    assert "but the store had" in run(capsys, "archive", "verify", url, status=1)


def test_newer_format_is_refused(url, tmp_path, monkeypatch):
    """An archive from a later release asks for an upgrade."""
    open_store(":memory:", url).close()
    head = f"{spans(url)[0].name}/head"
    with monkeypatch.context() as patch:
        patch.setattr(objects, "FORMAT", 99)
        open_archive(url, {}).write(head, Head(0), replace=True)
    with pytest.raises(FormatError, match="upgrade revstore"):
        revstore.restore(url, tmp_path / "new")


def test_encryption_and_rotation(url, tmp_path, capsys):
    """Bodies are age files, and need one of the keys; listing needs none."""
    pytest.importorskip("pyrage")
    old, new, both = (tmp_path / name for name in ("old", "new", "both"))
    for key in (old, new):
        run(capsys, "archive", "keygen", key)
    assert "exists" in run(capsys, "archive", "keygen", old, status=2)
    assert old.stat().st_mode & 0o777 == 0o600
    both.write_text(new.read_text() + old.read_text(), newline="\r\n")
    for key in (old, both):
        with open_store(tmp_path / "data", url, archive_key_file=key) as store:
            store.put("password", key.name)
            state = state_of(store)
    bodies = [
        data[:-32].split(b"\n", 2)[2] for data in files(tmp_path / "archive").values()
    ]
    assert {body[:21] for body in bodies} == {b"", b"age-encryption.org/v1"}
    _, _, newest = run(capsys, "archive", "list", url).splitlines()
    assert newest.startswith("the newest restorable revision is 3, from ")
    assert restored_state(url, tmp_path, archive_key_file=both) == state
    for key, message in [(None, "pass --archive-key-file"), (old, "no key in")]:
        with pytest.raises(ConfigError, match=message):
            revstore.restore(url, tmp_path / "r", archive_key_file=key)
    run(capsys, "archive", "verify", url, "--archive-key-file", both)


def test_damaged_member_uploads_nothing(url, tmp_path):
    """Entries that were waiting when damage is found stay out of the archive."""
    store = open_store(tmp_path / "data", url, archive_interval="1h")
    wait_archived(url, store.put("a", "1").revision)
    store.put("a", "2")
    store.run(lambda replica: replica.backend.report(CorruptionError("a bad row")))
    store.close()
    assert spans(url)[0].last.end.revision == 2


def test_bucket_without_conditional_writes(url, tmp_path, monkeypatch, caplog):
    """A server that would let members overwrite each other is not used."""
    put = DirectoryBucket.put
    monkeypatch.setattr(
        DirectoryBucket, "put", lambda *args, replace: put(*args, replace=True)
    )
    open_store(":memory:", url).close()
    assert "ignores conditional writes" in caplog.text
    assert not files(tmp_path / "archive")
