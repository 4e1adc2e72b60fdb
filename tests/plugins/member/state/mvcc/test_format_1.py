"""The conversion from data format 1.

``format_1.json`` holds every row of a store written by the format 1 code and stopped
mid-compaction, along with what that code read back from it.
"""

from __future__ import annotations

import itertools
import json
from contextlib import closing, suppress
from io import BytesIO
from pathlib import Path
from unittest.mock import DEFAULT, patch
from zlib import crc32

import pytest

from revstore.errors import CorruptionError, FormatError, StorageError
from revstore.interfaces.backend import Backend
from revstore_conformance.backend.harness import contents, write_pairs
from revstore_member.state.migrations import migrate
from revstore_member.state.migrations.copies import ConvertingRefill
from revstore_member.state.migrations.old_rows import open_view
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import FORMAT_1_INDEX, FORMAT_1_LOG, KEYSPACES
from revstore_member.state.snapshot.install import Installation
from revstore_member.state.snapshot.writer import describe, write_rows
from tests.support.store import all_keys, finish_compaction, memory_backend
from tests.support.stores.migrating import use_small_batches
from tests.support.stores.rows import set_row

FIXTURE = json.loads(Path(__file__).with_name("format_1.json").read_bytes())


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    use_small_batches(monkeypatch.setattr)


def load_format_1(backend: Backend) -> None:
    for keyspace, pairs in FIXTURE["rows"].items():
        rows = [(bytes.fromhex(key), bytes.fromhex(value)) for key, value in pairs]
        write_pairs(backend, keyspace, rows)


def check_contents(store: Store) -> None:
    first, current = FIXTURE["compact_revision"], FIXTURE["revision"]
    assert (store.compact_revision, store.revision) == (first, current)
    for revision in range(first, current + 1):
        result = store.range(all_keys(revision))
        assert crc32(b"".join(result.kvs)) == FIXTURE["ranges"][str(revision)], revision
    for revision in range(first + 1, current + 1):
        assert store.hash_kv(revision).hash == FIXTURE["hashes"][str(revision)], (
            revision
        )
    events, _ = store.events(first, 10**6, 10**9)
    lines = (b"%d %d %d %s" % (e.revision, e.sub, e.deleted, e.kv) for e in events)
    assert crc32(b"".join(lines)) == FIXTURE["events"]


def test_conversion_preserves_contents(backend: Backend) -> None:
    """Ranges, events and hashes match at every revision, even after compaction."""
    load_format_1(backend)
    with backend.snapshot() as snapshot, pytest.raises(FormatError, match="convert"):
        StoreView(snapshot)
    migrate(backend)
    store = Store(backend)
    check_contents(store)
    finish_compaction(store)
    check_contents(store)
    assert not any(contents(backend, (FORMAT_1_LOG, FORMAT_1_INDEX)).values())


@pytest.mark.slow
def test_interrupted_conversion_restarts() -> None:
    """After a crash at any write, the next start completes the conversion."""
    for writes in itertools.count():
        load_format_1(backend := memory_backend())
        effects = [DEFAULT] * writes + [StorageError("power failure")]
        crash = patch.object(backend, "write", wraps=backend.write, side_effect=effects)
        with crash, suppress(StorageError):
            migrate(backend)
            break
        migrate(backend)
        check_contents(Store(backend))
    assert writes > 10


@pytest.mark.parametrize("keyspace", [FORMAT_1_LOG, FORMAT_1_INDEX])
def test_damaged_history_is_kept(keyspace):
    """A row that does not parse is reported, and the old keyspaces stay for a salvage."""
    load_format_1(backend := memory_backend())
    key, _ = contents(backend, (keyspace,))[keyspace][-1]
    set_row(backend, keyspace, key, b"\xff")
    before = contents(backend, (FORMAT_1_LOG, FORMAT_1_INDEX))
    with pytest.raises(CorruptionError, match=keyspace):
        migrate(backend)
    assert contents(backend, (FORMAT_1_LOG, FORMAT_1_INDEX)) == before


def test_only_a_stored_snapshot_is_converted():
    """Release 0.1 left such files in its directories; no peer may send one."""
    load_format_1(old := memory_backend())
    rows = contents(old, KEYSPACES)
    with open_view(old) as view:
        header = describe(view, 1, 1)
    chunks = write_rows(
        lambda name: filter(None, [RowBatch.of(rows[name])]), header, None
    )
    snapshot, backend = b"".join(chunks), memory_backend()

    def install(*refill_type):
        with closing(Installation(backend, BytesIO(snapshot), *refill_type)) as steps:
            while not steps.step():
                pass

    with pytest.raises(FormatError, match="format 1"):
        install()
    install(ConvertingRefill)
    check_contents(Store(backend))
