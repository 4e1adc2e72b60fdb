"""A member's record of its uploads, across restarts and faults of the local disk."""

import json
import os
from stat import S_ISDIR

from revstore.interfaces.listener import LogPosition
from revstore_archive.headers import SegmentHeader
from revstore_archive.upload_record import FILE, UploadRecord


def segment(index):
    return SegmentHeader(index, LogPosition(index, 1, index), 0, 0, frozenset({1}))


def test_former_spans_are_stored_as_pairs(tmp_path):
    """Other releases read the file too, and a restart recognizes the earlier span."""
    record = UploadRecord(tmp_path)
    record.confirm("a/1", segment(5))
    record.confirm("b/1", segment(9))
    assert json.loads((tmp_path / FILE).read_text())["former"] == [["a/1", 5]]
    restarted = UploadRecord(tmp_path)
    assert restarted.covers("a/1", 5)
    assert not restarted.covers("a/1", 6)


def test_outvoted_is_saved_after_a_failed_write(tmp_path):
    """If it were lost, a forced member would continue a span with the majority's data."""
    record = UploadRecord(tmp_path)
    record.confirm("a/1", segment(5))
    obstacle = (tmp_path / FILE).with_suffix(".tmp")
    obstacle.mkdir()
    record.set_outvoted()
    assert not UploadRecord(tmp_path).was_outvoted
    obstacle.rmdir()
    record.set_outvoted()  # The uploader calls it at each step.
    assert UploadRecord(tmp_path).was_outvoted


def test_only_an_outvoted_record_is_synced(tmp_path, monkeypatch):
    """It must survive a power cut, whereas ordinary uploads must not wait for the disk."""
    synced = []

    def sync(handle):
        synced.append("directory" if S_ISDIR(os.fstat(handle).st_mode) else "file")

    monkeypatch.setattr(os, "fsync", sync)
    monkeypatch.setattr(os, "fdatasync", sync, raising=False)
    monkeypatch.delattr("fcntl.F_FULLFSYNC", raising=False)
    record = UploadRecord(tmp_path)
    record.add_attempt("a/1", segment(5))
    record.confirm("a/1", segment(5))
    assert synced == []
    record.set_outvoted()
    record.set_outvoted()
    assert synced == ["file", "directory"]
    record.add_attempt("a/2", segment(6))  # This replaces the file that has the flag.
    assert synced == ["file", "directory"] * 2
