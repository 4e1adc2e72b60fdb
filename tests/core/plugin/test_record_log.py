"""``RecordLog`` on an engine in memory; the SQLite example runs the whole suite."""

import os
import threading
from contextlib import closing
from itertools import product
from random import Random

import pytest

from revstore.errors import (
    CorruptionError,
    PoisonedError,
    StorageError,
    UsageError,
)
from revstore.interfaces import _log_contents
from revstore.interfaces._engine_threads import OwnerThread
from revstore.interfaces._log_records import decode_record
from revstore.interfaces.record_log import RecordLog
from revstore.interfaces.wal import WalCapabilities
from revstore.types import ConfState, Entry, EntryType, HardState, SnapshotMeta
from revstore_conformance.wal.harness import all_entries, make_entries
from revstore_conformance.wal.model import ModeledWal, RandomCalls

FIRST_FORMAT = "d064cae1019802c40269649308080293030207920702959101910291039104c308919303c4046461746102"


class DictLog(RecordLog):
    """Asserts what the base class promises, and calls ``before`` in each method."""

    capabilities = WalCapabilities(persistent=True)

    def __init__(self, directory, records, threaded=False, before=None):
        self.records = records
        self.before = before or {}
        super().__init__(directory, b"metadata", threaded)

    def enter(self, method):
        assert threading.get_ident() == self.thread
        self.before.pop(method, lambda: None)()

    def open_engine(self, create):
        self.thread = threading.get_ident()
        assert not (create and (self.directory / "file").exists())
        (self.directory / "file").touch()

    def write_record(self, number, data):
        self.enter("write")
        assert number == max(self.records, default=0) + 1
        self.records[number] = data

    def read_record(self, number):
        self.enter("read")
        return self.records.get(number)

    def record_numbers(self):
        self.enter("list")
        return reversed(self.records)

    def delete_records(self, numbers):
        self.enter("delete")
        for number in numbers:
            self.records.pop(number, None)

    def close_engine(self):
        self.enter("close")
        self.thread = None


class DamagedLog(DictLog):
    def is_damage(self, error):
        return True


class EngineError(BaseException):
    """Like the errors of libmdbx's driver, and a panic in Rust."""


def fail():
    raise EngineError("the engine's own error")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_calls_with_a_crash_before_each_change(seed, tmp_path, monkeypatch):
    """Tiny limits make reads and replacements span memory and several records."""
    monkeypatch.setattr(_log_contents, "RECENT_BYTES", 400 * (seed % 2))
    monkeypatch.setattr(_log_contents, "RECORD_BYTES", 300 + 2000 * (seed // 2))
    monkeypatch.setattr("revstore.interfaces._engine_files.sync_directory", id)
    records = {}
    log = ModeledWal()
    log.attach(DictLog(tmp_path / "log", records))

    def recover_copy():
        (tmp_path / "copy/durable").unlink(missing_ok=True)
        with closing(DictLog(tmp_path / "copy", dict(records))) as copy:
            log.check_recovered(copy)

    calls = RandomCalls(log, Random(seed), data_bytes_max=100)
    for number in range(1, 301):
        log.wal.before = {"write": recover_copy, "delete": recover_copy}
        calls.step()
        log.check()
        if number % 50 == 0:
            log.close()
            log.attach(DictLog(tmp_path / "log", records))
    log.purge_to(log.state.snapshot.index)
    log.close()
    assert min(records) > 1


def test_appends_during_a_write_share_the_next(tmp_path):
    """None of them waits for the write, and none is acknowledged before its own."""
    records, acknowledged = {}, []
    is_writing, may_write = threading.Event(), threading.Event()
    with closing(DictLog(tmp_path, records, threaded=True)) as log:
        log.before["write"] = lambda: (is_writing.set(), may_write.wait())
        for entry in make_entries(1, 10):
            log.append(None, [entry], lambda e: acknowledged.append((e, len(records))))
            is_writing.wait()
        try:
            assert (all_entries(log), acknowledged) == (make_entries(1, 10), [])
        finally:
            may_write.set()
    assert acknowledged == [(None, 2)] + [(None, 3)] * 9


@pytest.mark.parametrize("threaded", [False, True])
@pytest.mark.parametrize("method", ["write", "delete"])
def test_failure_rejects_all_later_changes(method, threaded, tmp_path):
    """The engine gets no further change, and its threads and lock are freed."""
    records, threads = {}, set(threading.enumerate())
    log = DictLog(tmp_path, records, threaded)
    log.append(None, make_entries(1, 3))
    log.save_snapshot(SnapshotMeta(2, 1))
    log.before[method] = fail
    with pytest.raises(StorageError, match="own error"):
        log.purge_to(2)
    stored = dict(records)
    with pytest.raises(PoisonedError, match="own error"):
        log.append(None, make_entries(4, 1))
    with pytest.raises(PoisonedError):
        log.close()
    assert records == stored
    assert set(threading.enumerate()) <= threads
    with closing(DictLog(tmp_path, records)) as log:
        assert log.read(3, 4) == make_entries(3, 1)
        log.purge_to(2)
    assert min(records) == 2, "the next purge deletes what was left"


@pytest.mark.parametrize("threaded", [False, True])
def test_callback_that_raises_stops_no_thread(threaded, tmp_path):
    """The log fails instead, and says so."""
    log = DictLog(tmp_path, {}, threaded)
    log.append(None, make_entries(1, 1), lambda _: fail())
    with pytest.raises(PoisonedError, match="own error"):
        log.close()


@pytest.mark.slow
def test_any_lost_or_misplaced_records_are_noticed(tmp_path):
    """That includes a record that only replaces entries or changes a vote."""
    records = {}
    with closing(DictLog(tmp_path, records)) as log:
        for state, term in ((None, 1), (None, 2), (HardState(3, 1), 0), (None, 3)):
            log.append(state, make_entries(2 if term > 1 else 1, 2 * bool(term), term))
            log.sync()
    damaged = [
        {number: records[number] for number in records if is_kept[number - 1]}
        for is_kept in list(product((True, False), repeat=len(records)))[1:]
    ]
    damaged += [records | {3: data} for data in (records[2], b"", bytes(4), "text", 7)]
    for kept in damaged:
        before = dict(kept)
        with pytest.raises(CorruptionError):
            DictLog(tmp_path, kept)
        assert kept == before


def test_only_an_unfinished_creation_starts_again(tmp_path):
    """Files that may have held data never pass for a new log, even without a witness."""
    (tmp_path / ".keep").touch()
    with pytest.raises(StorageError, match="own error"):
        DictLog(tmp_path, {}, before={"write": fail})
    DictLog(tmp_path, {}).close()
    (tmp_path / "durable").unlink()
    with pytest.raises(CorruptionError, match="ends too early"):
        DictLog(tmp_path, {})
    assert (tmp_path / "file").exists()
    assert (tmp_path / ".keep").exists()


def test_new_files_are_synced(tmp_path, monkeypatch):
    """Some engines sync only the pages of a commit, and never their file's header."""
    synced = []
    monkeypatch.setattr(
        "revstore.interfaces._engine_files.sync_file",
        lambda handle: synced.append(os.fstat(handle).st_ino),
    )
    DictLog(tmp_path, {}).close()
    assert synced == [(tmp_path / "file").stat().st_ino]


def test_read_beside_a_removal_mixes_no_entries(tmp_path, monkeypatch):
    """It starts again, and returns the new entries or rejects the range."""
    records = {}
    with closing(DictLog(tmp_path, records)) as log:
        for first in (1, 3):
            log.append(None, make_entries(first, 2))
            log.sync()
    with closing(DictLog(tmp_path, records)) as log:
        log.before["read"] = lambda: log.append(None, make_entries(2, 3, term=2))
        assert log.read(1, 5) == make_entries(1, 1) + make_entries(2, 3, term=2)
    with closing(DictLog(tmp_path, records)) as log:
        log.save_snapshot(SnapshotMeta(3, 2))

        def purge_first(thread, *args):
            monkeypatch.undo()
            log.purge_to(3)
            return thread.call(*args)

        monkeypatch.setattr(OwnerThread, "call", purge_first)
        with pytest.raises(UsageError):
            log.read(1, 5)


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_forked_child_does_not_wait_for_the_thread(tmp_path):
    """Its calls fail, and its close leaves the parent's log alone."""
    with closing(DictLog(tmp_path, {}, threaded=True)) as log:
        if (pid := os.fork()) == 0:
            try:
                log.close()
                log.sync()
            except StorageError as error:
                os._exit(0 if "fork" in str(error) else 1)
            finally:
                os._exit(1)
        assert os.waitpid(pid, 0)[1] == 0
        log.append(None, make_entries(1, 1))


def test_first_format_still_opens(tmp_path):
    """Plugins' logs hold such records, so a new format must keep reading them."""
    with closing(DictLog(tmp_path, {2: bytes.fromhex(FIRST_FORMAT)})) as log:
        found = log.recovery()
        assert (found.metadata, found.hard_state) == (b"id", HardState(3, 2, 7))
        assert found.snapshot == SnapshotMeta(
            7, 2, ConfState((1,), (2,), (3,), (4,), True)
        )
        assert all_entries(log) == [Entry(3, 8, b"data", EntryType.CONF_CHANGE_V2)]


@pytest.mark.parametrize("marker", [SnapshotMeta(10, 2), SnapshotMeta(2, 2)])
def test_append_after_an_interrupted_marker(marker, tmp_path, monkeypatch):
    """The entries that the marker drops must not share a record with later ones."""
    records, later = {}, make_entries(marker.index + 1, 2, term=2)

    def interrupt():
        raise KeyboardInterrupt

    with closing(DictLog(tmp_path, records)) as log:
        log.append(None, make_entries(1, 3))
        monkeypatch.setattr(log, "sync", interrupt)
        with pytest.raises(KeyboardInterrupt):
            log.save_snapshot(marker)
        log.append(None, later)
    with closing(DictLog(tmp_path, records)) as log:
        assert decode_record(records[len(records) - 1]).entries[-2:] == later
        assert all_entries(log) == later


def test_used_log_is_never_called_a_new_one(tmp_path):
    """A power failure can empty the witness; nobody may then be told to clear the log."""
    records = {}
    DictLog(tmp_path, records).close()
    (tmp_path / "durable").write_bytes(b"")
    with pytest.raises(CorruptionError) as caught:
        DamagedLog(tmp_path, records, before={"list": fail})
    assert "new log" not in str(caught.value)
    (tmp_path / "durable").unlink()
    with pytest.raises(CorruptionError, match="new log"):
        DamagedLog(tmp_path, records, before={"list": fail})
