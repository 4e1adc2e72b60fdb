"""The snapshot format round-trips, and corruption is rejected."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from io import BytesIO
from pathlib import Path
from random import Random
from unittest.mock import patch

import google_crc32c
import msgspec
import pyarrow as pa
import pytest

from revstore.errors import ConfigError, CorruptionError, FormatError
from revstore.interfaces.backend import Pair
from revstore.types import ConfState
from revstore_conformance.backend.harness import write_pairs
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES, META
from revstore_member.state.snapshot import format as layout
from revstore_member.state.snapshot import writer
from revstore_member.state.snapshot.format import (
    ChecksumVerifier,
    SnapshotHeader,
    decode_header,
)
from revstore_member.state.snapshot.reader import SnapshotReader, verify_snapshot
from tests.plugins.member.state.snapshot.support import (
    fill,
    open_backend,
    plain_content,
    take_snapshot,
)
from tests.support.store import memory_backend

HEADER = SnapshotHeader(
    version="3.6.0",
    cluster_id=0xC1,
    member_id=0xA1,
    index=5,
    term=2,
    conf_state=ConfState(voters=(1, 2)),
    revision=4,
    compact_revision=-1,
)


def encode(rows: dict[str, Sequence[Pair]], compression: str | None) -> bytes:
    def read(name):
        pairs = rows.get(name, ())
        return [RowBatch.of(pairs)] if pairs else []

    return b"".join(writer.write_rows(read, HEADER, compression))


def decode(data: bytes) -> dict[str, list[Pair]]:
    """Verify a snapshot and return its rows."""
    file = BytesIO(data)
    expected = verify_snapshot(file)
    reader = SnapshotReader(file)
    decoded: dict[str, list[Pair]] = {name: [] for name in KEYSPACES}
    for name, rows in reader.batches():
        decoded[name] += rows.pairs()
    assert reader.rows == expected
    reader.close()
    return decoded


@pytest.mark.parametrize("compression", [None, "lz4", "zstd"])
def test_round_trip(tmp_path: Path, compression: str | None) -> None:
    """All rows are read back, and the header records their log position."""
    with open_backend("memory", tmp_path) as backend:
        fill(backend, 300)
        data = take_snapshot(backend, compression)
        assert decode(data) == plain_content(backend)
        header = SnapshotReader(BytesIO(data)).header
        with backend.snapshot() as view:
            assert header == writer.describe(view, 0xC1, 0xA1)
    assert (header.index, header.term, header.revision) == (300, 3, 301)
    assert header.conf_state.learners == (9,)


@pytest.mark.parametrize("compression", [None, "lz4"])
def test_unusual_rows(compression: str | None) -> None:
    """Empty, long and binary keys and values round-trip."""
    unusual_rows = [
        (b"", b""),
        (b"\x00", b"\xff" * 3_000_000),
        (b"\xff" * 2000, b"\x00"),
    ]
    rows: dict[str, Sequence[Pair]] = {CURRENT: unusual_rows, META: [(b"state", b"{}")]}
    decoded = decode(encode(rows, compression))
    assert {name: pairs for name, pairs in decoded.items() if pairs} == rows


def test_empty_snapshot() -> None:
    """An empty snapshot still has a header, an end marker and a footer."""
    decoded = decode(encode({}, "lz4"))
    assert not any(decoded.values())


def test_readable_as_plain_arrow() -> None:
    """The footer follows the end of the Arrow stream, so other readers ignore it."""
    data = encode({CURRENT: [(b"k", b"v")]}, None)
    with pa.ipc.open_stream(BytesIO(data)) as stream:
        table = stream.read_all()
    assert table.to_pydict() == {"keyspace": [0], "key": [b"k"], "value": [b"v"]}


def test_batches_end_at_the_first_row_that_fills_them(monkeypatch) -> None:
    """A batch is not full before its last row, and none is lost."""
    monkeypatch.setattr(layout, "BATCH_BYTES", 50)
    random = Random(1)
    keys = [b"%03d" % number for number in range(300)]
    values = [bytes(random.choice((0, 7, 22, 120))) for _ in keys]
    rows = list(zip(keys, values, strict=True))
    write_pairs(backend := checked(memory_backend()), CURRENT, rows)
    data = take_snapshot(backend, None)
    assert decode(data)[CURRENT] == rows
    with pa.ipc.open_stream(BytesIO(data)) as stream:
        sizes = [[3 + len(v) for v in b["value"].to_pylist()] for b in stream]
    assert all(sum(batch[:-1]) < 50 for batch in sizes)


def test_memory_is_bounded_by_a_batch() -> None:
    """Output chunks stay close to the batch size, and scans are bounded."""
    for size in (4000, 400_000):
        rows = [(b"%08d" % n, b"x" * size) for n in range(8_000_000 // size)]
        write_pairs(backend := checked(memory_backend()), CURRENT, rows)
        with backend.engine.snapshot() as view:
            with patch.object(view, "scan", wraps=view.scan) as scan:
                chunks = list(writer.write_snapshot(view, HEADER, None))
            assert max(c.kwargs["chunk"] for c in scan.call_args_list) <= 64
        assert max(map(len, chunks)) < 1.1 * layout.BATCH_BYTES + size
        assert len(chunks) >= 6


@pytest.mark.parametrize("compression", [None, "lz4"])
def test_every_bit_flip_is_detected(compression: str | None) -> None:
    """Corrupting any byte fails verification."""
    data = encode({CURRENT: [(b"key", b"value" * 9)]}, compression)
    for offset in range(len(data)):
        corrupted = bytearray(data)
        corrupted[offset] ^= 1 << offset % 8
        with pytest.raises(CorruptionError):
            verify_snapshot(BytesIO(bytes(corrupted)))


def test_every_truncation_is_detected() -> None:
    """A snapshot truncated at any offset is rejected."""
    data = encode({CURRENT: [(b"key", b"value" * 9)]}, None)
    for end in range(len(data)):
        with pytest.raises(CorruptionError, match=r"truncated|corrupt"):
            verify_snapshot(BytesIO(data[:end]))


def test_verifier_accepts_any_chunk_size() -> None:
    """The result does not depend on how the bytes are split."""
    data = encode({CURRENT: [(b"a", b"1"), (b"b", b"2")]}, None)
    random = Random(5)
    for _ in range(50):
        verifier, start = ChecksumVerifier(), 0
        while start < len(data):
            size = random.choice((1, 2, 5, 19, 20, 21, 300))
            verifier.feed(data[start : start + size])
            start += size
        assert verifier.finish() == 2
        assert verifier.size == len(data)


def with_footer(data: bytes, rows: int) -> bytes:
    """Append a valid footer to ``data``."""
    return data + layout.footer(rows, google_crc32c.value(data))


def encode_batches(batches: list[tuple[int, list[bytes], bytes]]) -> bytes:
    """Build a snapshot from unvalidated (keyspace, keys, checksum) batches."""
    schema = writer.make_schema(HEADER)
    sink = BytesIO()
    with pa.ipc.new_stream(sink, schema) as stream:
        for number, keys, checksum in batches:
            rows = RowBatch.of([(key, key) for key in keys])
            batch, right = writer.make_batch(schema, number, rows)
            checksum = checksum or right
            stream.write_batch(batch, custom_metadata={layout.CHECKSUM: checksum})
    return with_footer(sink.getvalue(), sum(len(keys) for _, keys, _ in batches))


@pytest.mark.parametrize(
    ("batches", "text"),
    [
        ([(0, [b"a"], b"00000000")], "checksum mismatch"),
        ([(1, [b"a"], b""), (0, [b"b"], b"")], "keyspace 0"),
        ([(99, [b"a"], b"")], "keyspace 99"),
        ([(0, [], b"")], "exactly one keyspace"),
    ],
)
def test_invalid_batches_are_rejected(
    batches: list[tuple[int, list[bytes], bytes]], text: str
) -> None:
    """Malformed batches count as corruption, even if the bytes arrived intact."""
    with pytest.raises(CorruptionError, match=text):
        decode(encode_batches(batches))


def test_non_arrow_data_is_rejected() -> None:
    """A valid checksum alone is not enough."""
    with pytest.raises(CorruptionError, match="not a snapshot"):
        decode(with_footer(b"something else entirely", 0))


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
    with pytest.raises(
        FormatError, match=r"same version on all members \(written by version 9\.9"
    ):
        decode_header(newer)
    unknown = msgspec.structs.replace(HEADER, keyspaces=("current", "colours"))
    with pytest.raises(FormatError, match="colours"):
        decode_header(layout.encode_header(unknown))


def test_missing_pyarrow(monkeypatch: pytest.MonkeyPatch) -> None:
    """The error names the extra to install."""
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(ConfigError, match=r"pip install 'pyarrow"):
        layout.arrow()
    monkeypatch.setattr(layout, "find_spec", lambda name: None)
    with pytest.raises(ConfigError, match=r"pip install 'pyarrow"):
        layout.require_arrow()
