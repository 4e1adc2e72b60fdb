"""The snapshot format round-trips, and corruption is rejected."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from io import BytesIO
from pathlib import Path
from random import Random

import google_crc32c
import msgspec
import pyarrow as pa
import pytest

from revstore.errors import ConfigError, CorruptionError, FormatError
from revstore.interfaces.backend import Pair, Snapshot
from revstore.state.mvcc.tables import CURRENT, KEYSPACES, META
from revstore.state.snapshot import format as layout
from revstore.state.snapshot import writer
from revstore.state.snapshot.format import Checker, SnapshotHeader, decode_header
from revstore.state.snapshot.reader import SnapshotReader, check_whole
from revstore.types import ConfState
from tests.snapshot.support import (
    CLUSTER_ID,
    MEMBER_ID,
    content,
    fill,
    open_backend,
    snapshot_of,
)

HEADER = SnapshotHeader(
    version="3.6.0",
    cluster_id=CLUSTER_ID,
    member_id=MEMBER_ID,
    index=5,
    term=2,
    conf_state=ConfState(voters=(1, 2)),
    revision=4,
    compact_revision=-1,
)


class Rows(Snapshot):
    """A fake read view that records the largest chunk it returned."""

    def __init__(self, rows: dict[str, Sequence[Pair]]) -> None:
        self.rows = rows
        self.rows_max = 0

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Snapshot``."""
        return dict(self.rows.get(keyspace, ())).get(key)

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot``."""
        return [self.get(keyspace, key) for key in keys]

    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        """See ``Snapshot``."""
        rows = self.rows.get(keyspace, ())
        for start in range(0, len(rows), chunk):
            self.rows_max = max(self.rows_max, len(rows[start : start + chunk]))
            yield list(rows[start : start + chunk])

    def close(self) -> None:
        """See ``Snapshot``."""


def pieces_of(rows: dict[str, Sequence[Pair]], compression: str | None) -> list[bytes]:
    """Serialize the rows as a snapshot."""
    return list(writer.write_snapshot(Rows(rows), HEADER, compression))


def rows_in(data: bytes) -> dict[str, list[Pair]]:
    """Verify a snapshot and return its rows."""
    file = BytesIO(data)
    expected = check_whole(file)
    reader = SnapshotReader(file)
    decoded: dict[str, list[Pair]] = {name: [] for name in KEYSPACES}
    for name, pairs in reader.batches():
        decoded[name] += pairs
    assert reader.rows == expected
    reader.close()
    return decoded


@pytest.mark.parametrize("compression", [None, "lz4", "zstd"])
def test_round_trip(tmp_path: Path, compression: str | None) -> None:
    """All rows are read back, and the header records their log position."""
    with open_backend("memory", tmp_path) as backend:
        fill(backend, 300)
        header, pieces = snapshot_of(backend, compression)
        assert rows_in(b"".join(pieces)) == content(backend)
    assert (header.index, header.term, header.revision) == (300, 3, 301)
    assert header.conf_state.learners == (9,)
    reader = SnapshotReader(BytesIO(b"".join(pieces)))
    assert reader.header == header
    reader.close()


@pytest.mark.parametrize("compression", [None, "lz4"])
def test_every_kind_of_row_survives(compression: str | None) -> None:
    """Empty keys and values, long ones, and bytes of any kind."""
    rows: dict[str, Sequence[Pair]] = {
        CURRENT: [
            (b"", b""),
            (b"\x00", b"\xff" * 3_000_000),
            (b"\xff" * 2000, b"\x00"),
        ],
        META: [(b"state", b"{}")],
    }
    decoded = rows_in(b"".join(pieces_of(rows, compression)))
    assert {name: pairs for name, pairs in decoded.items() if pairs} == rows


def test_a_store_without_rows_has_a_snapshot() -> None:
    """An empty snapshot still has a header, an end marker and a footer."""
    decoded = rows_in(b"".join(pieces_of({}, "lz4")))
    assert not any(decoded.values())


def test_any_arrow_reader_reads_it() -> None:
    """The footer follows the end of the Arrow stream, so other readers ignore it."""
    data = b"".join(pieces_of({CURRENT: [(b"k", b"v")]}, None))
    with pa.ipc.open_stream(BytesIO(data)) as stream:
        table = stream.read_all()
    assert table.to_pydict() == {"keyspace": [0], "key": [b"k"], "value": [b"v"]}


def test_memory_is_bounded_by_a_batch() -> None:
    """Pieces stay close to the batch size, and rows are read in bounded chunks."""
    for value_bytes in (4000, 400_000):
        rows = [
            (b"%08d" % n, b"x" * value_bytes) for n in range(8_000_000 // value_bytes)
        ]
        view = Rows({CURRENT: rows})
        sizes = [len(piece) for piece in writer.write_snapshot(view, HEADER, None)]
        scan_bytes = min(value_bytes * writer.SCAN_ROWS, value_bytes + 100_000)
        assert max(sizes) < 1.1 * layout.BATCH_BYTES + max(scan_bytes, 260_000)
        assert view.rows_max == min(writer.SCAN_ROWS, len(rows))
        assert len(sizes) >= 6


@pytest.mark.parametrize("compression", [None, "lz4"])
def test_every_bit_flip_is_detected(compression: str | None) -> None:
    """Corrupting any byte fails verification."""
    data = b"".join(pieces_of({CURRENT: [(b"key", b"value" * 9)]}, compression))
    for offset in range(len(data)):
        damaged = bytearray(data)
        damaged[offset] ^= 1 << offset % 8
        with pytest.raises(CorruptionError):
            check_whole(BytesIO(bytes(damaged)))


def test_every_truncation_is_detected() -> None:
    """A snapshot truncated at any offset is rejected."""
    data = b"".join(pieces_of({CURRENT: [(b"key", b"value" * 9)]}, None))
    for end in range(len(data)):
        with pytest.raises(CorruptionError, match=r"truncated|damaged"):
            check_whole(BytesIO(data[:end]))


def test_the_checker_takes_pieces_of_any_size() -> None:
    """The result does not depend on how the bytes are split."""
    data = b"".join(pieces_of({CURRENT: [(b"a", b"1"), (b"b", b"2")]}, None))
    random = Random(5)
    for _ in range(50):
        checker, start = Checker(), 0
        while start < len(data):
            size = random.choice((1, 2, 5, 19, 20, 21, 300))
            checker.feed(data[start : start + size])
            start += size
        assert checker.finish() == 2
        assert checker.bytes == len(data)


def with_footer(data: bytes, rows: int) -> bytes:
    """Append a valid footer to ``data``."""
    return data + layout.footer(rows, google_crc32c.value(data))


def stream_of(batches: list[tuple[int, list[bytes], bytes]]) -> bytes:
    """Build a snapshot from unvalidated (keyspace, keys, checksum) batches."""
    schema = writer.make_schema(HEADER)
    sink = BytesIO()
    with pa.ipc.new_stream(sink, schema) as stream:
        for number, keys, checksum in batches:
            batch = writer.make_batch(schema, number, keys, keys)
            checksum = checksum or b"%08x" % writer.checksum_of(batch)
            stream.write_batch(batch, custom_metadata={layout.CHECKSUM: checksum})
    return with_footer(sink.getvalue(), sum(len(keys) for _, keys, _ in batches))


@pytest.mark.parametrize(
    ("batches", "text"),
    [
        ([(0, [b"a"], b"00000000")], "checksum of the batch"),
        ([(1, [b"a"], b""), (0, [b"b"], b"")], "keyspace 0"),
        ([(99, [b"a"], b"")], "keyspace 99"),
        ([(0, [], b"")], "not of one keyspace"),
    ],
)
def test_invalid_batches_are_rejected(
    batches: list[tuple[int, list[bytes], bytes]], text: str
) -> None:
    """A writer bug counts as corruption, even if the bytes arrived intact."""
    file = BytesIO(stream_of(batches))
    check_whole(file)
    reader = SnapshotReader(file)
    with pytest.raises(CorruptionError, match=text):
        list(reader.batches())
    reader.close()


def test_non_arrow_data_is_rejected() -> None:
    """A valid checksum alone is not enough."""
    file = BytesIO(with_footer(b"something else entirely", 0))
    check_whole(file)
    with pytest.raises(CorruptionError, match="not a snapshot"):
        SnapshotReader(file)


def test_foreign_arrow_stream_is_rejected() -> None:
    """An Arrow stream without our header is not a snapshot."""
    sink = BytesIO()
    with pa.ipc.new_stream(sink, pa.schema([("a", pa.int8())])):
        pass
    with pytest.raises(CorruptionError, match="header cannot be read"):
        SnapshotReader(BytesIO(sink.getvalue()))


def test_newer_format_is_rejected() -> None:
    """A version mismatch is reported even if the header layout has changed."""
    newer = msgspec.json.encode({"format": 2, "version": "9.9", "else": True})
    with pytest.raises(FormatError, match=r"same version on all members \(9\.9"):
        decode_header(newer)
    unknown = msgspec.structs.replace(HEADER, keyspaces=("current", "colours"))
    with pytest.raises(FormatError, match="colours"):
        decode_header(layout.encode_header(unknown))


def test_missing_pyarrow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The error names the extra to install."""
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(ConfigError, match=r"pip install 'revstore\[arrow\]'"):
        layout.arrow()
    monkeypatch.setattr(layout, "find_spec", lambda name: None)
    with pytest.raises(ConfigError, match=r"pip install 'revstore\[arrow\]'"):
        layout.require_arrow()
