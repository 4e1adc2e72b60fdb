"""Truncates and corrupts a small log at every position."""

from __future__ import annotations

from contextlib import closing
from random import Random

import pytest

from revstore.common.witness import WITNESS_NAME
from revstore.errors import CorruptionError
from revstore.types import Entry, HardState
from revstore_conformance.simulated_disk import SECTOR_BYTES, SimulatedFiles
from revstore_wal.log import SegmentWal
from revstore_wal.options import SegmentOptions
from tests.plugins.wal.support import (
    DIRECTORY,
    FIRST_SEGMENT,
    flip,
    open_wal,
    segment_paths,
)

OPTIONS = SegmentOptions(segment_bytes=16384)
WITNESS = DIRECTORY / WITNESS_NAME
PREAMBLE_BYTES = 96
"""Number of leading bytes to corrupt in each file."""
SIZES = (5, 300, 0, 900, 40, 700, 10, 1300, 64)


class SmallLog:
    """A single-file log that records its length and entry count after each batch."""

    def __init__(self) -> None:
        self.files = SimulatedFiles()
        wal = SegmentWal(DIRECTORY, b"member", False, OPTIONS, self.files)
        self.ends = [self.end()]
        self.counts = [0]
        self.entries: list[Entry] = []
        random = Random(7)
        for number, size in enumerate(SIZES):
            data = random.randbytes(size)
            index = len(self.entries) + 1
            batch = [Entry(number + 1, index + n, data) for n in range(2)]
            wal.append(HardState(number + 1, 2, 0), batch)
            wal.sync()
            self.entries += batch
            self.ends.append(self.end())
            self.counts.append(len(self.entries))
        wal.close()
        self.content = self.files.content(FIRST_SEGMENT)
        self.witness = self.files.content(WITNESS)

    def end(self) -> int:
        """Return the offset after the last record."""
        return -(-len(self.files.content(FIRST_SEGMENT).rstrip(b"\0")) // 8) * 8

    def batch_at(self, offset: int) -> int:
        """Return the number of the batch at ``offset``; 0 is the preamble."""
        return sum(end <= offset for end in self.ends)

    def read(self, content: bytes, witness: bytes = b"") -> list[Entry]:
        """Overwrite the files, open the log and return its entries."""
        self.files.replace(WITNESS, witness)
        self.files.replace(FIRST_SEGMENT, content)
        with closing(open_wal(self.files, OPTIONS)) as wal:
            return wal.read(1, wal.last_index() + 1)


@pytest.fixture(scope="module")
def log() -> SmallLog:
    return SmallLog()


@pytest.mark.slow
def test_truncated_file_is_corrupt_even_without_a_witness(log: SmallLog) -> None:
    """Only a cut between two batches is accepted, since a crash can leave one."""
    for size in range(log.ends[0], log.ends[-1] + 1, 2):
        if size in log.ends:
            count = log.counts[log.batch_at(size) - 1]
            assert log.read(log.content[:size]) == log.entries[:count]
        else:
            with pytest.raises(CorruptionError, match="nothing was changed"):
                log.read(log.content[:size])


def test_witness_exposes_lost_batches(log: SmallLog) -> None:
    """A file that was cut between batches, or an older copy of it, is rejected."""
    for end in log.ends[:-1]:
        for content in (log.content[:end], log.content[:end].ljust(16384, b"\0")):
            with pytest.raises(CorruptionError, match="replaced by an older copy"):
                log.read(content, log.witness)
            assert log.files.content(FIRST_SEGMENT) == content


def test_damaged_witness_is_ignored(log: SmallLog) -> None:
    """The log is intact, so it opens."""
    for offset in range(len(log.witness)):
        assert log.read(log.content, flip(log.witness, offset, 0x40)) == log.entries


def test_lost_newest_segments_are_detected() -> None:
    """The remaining files form a valid log, or none at all, but it is rejected."""
    files = SimulatedFiles()
    with closing(open_wal(files)) as wal:
        for index in range(1, 6):
            wal.append(None, [Entry(1, index, b"x" * 3000)])
    for path in reversed(segment_paths(files)):
        files.remove(path)
        before = files.contents(DIRECTORY)
        with pytest.raises(CorruptionError, match=r"0004-\*.wal is missing"):
            open_wal(files)
        assert files.contents(DIRECTORY) == before


def test_truncated_preamble_is_corrupt(log: SmallLog) -> None:
    """The preamble is synced before the rename, so a partial one is corrupt."""
    for size in range(8):
        with pytest.raises(CorruptionError, match="offset 0"):
            log.read(log.content[:size])


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["zero", "noise", "flip"])
def test_corrupt_sector_is_detected(log: SmallLog, mode: str) -> None:
    """A corrupt sector raises CorruptionError with the offset of its batch.

    The exception is zeros in the last batch or the last sector, which look like a torn
    write and are truncated."""
    random = Random(11)
    end = log.ends[-1]
    last_sector = (end - 1) // SECTOR_BYTES * SECTOR_BYTES
    for start in range(0, end, SECTOR_BYTES):
        stop = min(start + SECTOR_BYTES, end)
        content = bytearray(log.content)
        if mode == "zero":
            content[start:stop] = bytes(stop - start)
        elif mode == "noise":
            content[start:stop] = random.randbytes(stop - start)
        else:
            content[random.randrange(start, stop)] ^= 1 << random.randrange(8)
        first = log.batch_at(start)
        try:
            entries = log.read(bytes(content))
        except CorruptionError as error:
            offset = int(str(error).split("offset ")[1].split(":")[0])
            assert first <= log.batch_at(offset) <= log.batch_at(stop - 1)
            assert log.files.content(FIRST_SEGMENT) == content, "the file was truncated"
            continue
        assert mode == "zero", f"the corrupt sector at {start} was not detected"
        assert entries == log.entries[: len(entries)]
        lost_from = log.ends[log.counts.index(len(entries))]
        assert lost_from >= log.ends[-2] or start >= last_sector


@pytest.mark.slow
@pytest.mark.sample("1")
@pytest.mark.parametrize("bits", [0xFF, 0x01, 0x80])
def test_corrupt_byte_is_detected(log: SmallLog, bits: int) -> None:
    """Corruption of any single byte before the end of the log is detected."""
    for offset in range(bits % 3, log.ends[-1], 3):
        with pytest.raises(CorruptionError, match="nothing was changed"):
            log.read(flip(log.content, offset, bits))


@pytest.mark.slow
def test_bit_flip_in_preamble_is_detected() -> None:
    """A flipped record type made metadata look like a marker (harsh seed 439)."""
    files, options = SimulatedFiles(), SegmentOptions(segment_bytes=2048)
    wal = open_wal(files, options)
    for index in range(1, 5):
        wal.append(HardState(1, 2, index - 1), [Entry(1, index, b"x" * 1500)])
        wal.sync()
    wal.close()
    assert len(segment_paths(files)) > 2
    for path in segment_paths(files):
        original = files.content(path)
        for bit in range(8 * PREAMBLE_BYTES):
            files.replace(path, flip(original, bit // 8, 1 << bit % 8))
            with pytest.raises(CorruptionError, match="nothing was changed"):
                open_wal(files, options)
        files.replace(path, original)
