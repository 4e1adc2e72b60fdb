"""The local file with the commit times of the backlog's entries."""

import os
from stat import S_IMODE

import pytest

from revstore.interfaces.listener import CommittedBatch, LogPosition
from revstore.types import Entry, EntryType
from revstore_archive import commit_times
from revstore_archive.backlog import Backlog


@pytest.fixture
def lax_umask():
    previous = os.umask(0o022)
    yield
    os.umask(previous)


@pytest.mark.parametrize("has_leftover", [False, True])
def test_file_stays_private(has_leftover, tmp_path, monkeypatch, lax_umask):
    """A rewrite keeps mode 0600, even if a crash has left its temporary file behind."""
    monkeypatch.setattr(commit_times, "SPARE_RECORDS", 0)
    path = tmp_path / commit_times.FILE
    if has_leftover:
        path.with_suffix(".new").write_bytes(b"torn")
    backlog = Backlog(LogPosition(0, 1, 1))
    times = commit_times.CommitTimes(tmp_path, backlog)
    sizes = []
    for index in range(1, 5):
        entry = Entry(index=index, term=1, type=EntryType.NORMAL, data=b"request")
        backlog.add(CommittedBatch([entry], [index], LogPosition(index, 1, index)))
        backlog.set_archived(index)
        times.save()
        assert S_IMODE(path.stat().st_mode) == 0o600
        sizes.append(path.stat().st_size)
    assert sizes[-1] < sizes[-2]  # The last save has rewritten the file.
