"""WAL checks with payloads, metadata and paths that look special."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from revstore.interfaces.wal import Wal
from revstore.types import Entry, EntryType, HardState, SnapshotMeta
from revstore_conformance.failures import ClauseError
from revstore_conformance.harness import last_step, print_step
from revstore_conformance.lookalikes import (
    file_contents,
    lookalikes,
    unusual_directories,
)
from revstore_conformance.lost_files import copy_as_killed
from revstore_conformance.power_failures import PowerFailures
from revstore_conformance.wal.harness import WalHarness, all_entries, make_entries

EDGES = (b"", bytes(600), b"a\0", b" a\r\n", b"007", b"null", b"\xff" * 8, b"e\xcc\x81")
"""What is most easily taken for padding, text or nothing at the end of a file."""
SAMPLED_EDGES = 40
APPEND_ENTRIES = 200
NESTED_BYTES_MAX = 1500


def check_w21_special_payloads(harness: WalHarness) -> None:
    """W-21: no payload has a meaning, not even one from the plugin's code or files."""
    words = _words(harness)
    directory = harness.new_directory()
    # The second term replaces each entry with a similar one.
    for term, kind in ((1, EntryType.NORMAL), (2, EntryType.CONF_CHANGE_V2)):
        payloads = [b"same"] * (3 - term) + words
        entries = [Entry(term, i, data, kind) for i, data in enumerate(payloads, 1)]
        with closing(harness.open_at(directory)) as wal:
            for first in range(0, len(entries), APPEND_ENTRIES):
                wal.append(None, entries[first : first + APPEND_ENTRIES])
            _expect_entries(wal, entries, "after appends")
            wal.sync()
            killed = (
                directory if harness.is_remote else copy_as_killed(harness, directory)
            )
        for path, when in ((killed, "after a kill"), (directory, "after reopening")):
            with closing(harness.open_at(path)) as wal:
                _expect_entries(wal, entries, when)
    with closing(harness.open_at(directory)) as wal:
        wal.save_snapshot(SnapshotMeta(1, 2))
        wal.purge_to(1)
        _expect_entries(wal, entries[1:], "after a purge")


def check_w21_special_metadata_and_last_entries(harness: WalHarness) -> None:
    """W-21: any bytes can be the metadata, or the last thing in the log.

    Usual cause: trailing zeros or white space are stripped, or bytes are stored as text.
    """
    sample = Random(harness.seed).sample(_words(harness), harness.scaled(SAMPLED_EDGES))
    for word in (*EDGES, *sample):
        harness.reset()
        entries = [Entry(1, 1, word)]
        with closing(harness.open(word)) as wal:
            wal.append(None, entries)
        with closing(harness.open()) as wal:
            assert wal.recovery().metadata == word
            _expect_entries(wal, entries, "after reopening")


def check_w21_power_failure_in_nested_records(harness: WalHarness) -> None:
    """W-21: records inside a torn entry's payload are not taken for the log's own."""

    def verify(directory: Path, output: bytes) -> None:
        if acked := last_step(output, "acked"):
            with closing(harness.open_at(directory)) as wal:
                assert acked <= wal.last_index() <= 2
                assert {entry.term for entry in all_entries(wal)} == {1}
                assert wal.recovery().hard_state == HardState()

    PowerFailures(harness, (append_nested_records,), verify).cut_everywhere()


def check_w21_special_directory_names(harness: WalHarness) -> None:
    """W-21: a log works in any directory, and leaves the files of others alone.

    Usual cause: the path is pasted into a URI, a query or a glob pattern.
    """
    entries = make_entries(1, 12, size=3000)
    for directory in unusual_directories(harness):
        with closing(harness.open_at(directory)) as wal:
            for entry in entries:
                wal.append(None, [entry])
            wal.save_snapshot(SnapshotMeta(6, 1))
            wal.purge_to(6)
        with closing(harness.open_at(directory)) as wal:
            _expect_entries(wal, entries[6:], f"after reopening in {directory.name!r}")


def append_nested_records(harness: WalHarness, root: Path) -> None:
    with TemporaryDirectory(dir=root.parent) as inner:
        _write_sample(harness, Path(inner))
        records = b"".join(c[-NESTED_BYTES_MAX:] for c in file_contents(Path(inner)))
    # Eight copies of an odd length appear at every alignment.
    payload = records.ljust(len(records) | 1, b".") * 8
    with closing(harness.open_at(root)) as wal:
        for index, data in enumerate((b"first", payload), 1):
            wal.append(None, [Entry(1, index, data)])
            wal.sync()
            print_step("acked", index)


def _write_sample(harness: WalHarness, directory: Path) -> Wal:
    """Write each kind of record in term 9, and return the closed log."""
    with closing(harness.open_at(directory)) as wal:
        for entry in make_entries(1, 5, term=9):
            wal.append(HardState(9, 1, entry.index), [entry])
            wal.sync()
        wal.save_snapshot(SnapshotMeta(2, 9))
    return wal


def _words(harness: WalHarness) -> list[bytes]:
    directory = harness.new_directory()
    return lookalikes(harness, _write_sample(harness, directory), directory)


def _expect_entries(wal: Wal, entries: list[Entry], when: str) -> None:
    stored = {entry.index: entry for entry in all_entries(wal)}
    for entry in entries:
        if (found := stored.get(entry.index)) != entry:
            text = f"{when}, entry {entry.index} is {found!r:.150}"
            raise ClauseError(text, f"{entry!r:.150}")
    assert wal.last_index() == entries[-1].index


if __name__ == "__main__":
    WalHarness.child_main()
