"""The conversion from data format 2."""

import itertools
import logging
from contextlib import suppress
from unittest.mock import DEFAULT, Mock, patch

import pytest

from revstore.errors import ClosedError, CorruptionError, FormatError, StorageError
from revstore_conformance.backend.harness import contents, write_pairs
from revstore_member.state.migrations import is_due, migrate, progress
from revstore_member.state.migrations.old_rows import check_view
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.store import Store
from tests.plugins.member.state.mvcc import damaged
from tests.support.store import memory_backend
from tests.support.stores import rows
from tests.support.stores.migrating import use_small_batches

KEYS = 30


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    use_small_batches(monkeypatch.setattr)


def old_store(engine):
    """Fill an engine in format 2, and return the rows that it has in format 3."""
    damaged.populate(engine, KEYS)
    expected = contents(engine, tables.KEYSPACES)
    rows.to_format_2(engine)
    return expected


def convert_partly(engine, batches):
    with pytest.raises(ClosedError):
        migrate(engine, Mock(side_effect=[None] * (batches - 1) + [ClosedError()]))


def findings(engine):
    with engine.snapshot() as view:
        return [finding for part in check_view(view) for finding in part.findings]


def test_rows_become_those_of_a_new_store(backend):
    """That includes the ledger."""
    expected = old_store(backend)
    migrate(backend)
    assert contents(backend, tables.KEYSPACES) == expected


def test_current_store_is_neither_scanned_nor_written():
    """Its start takes no time that grows with the data."""
    damaged.populate(engine := memory_backend(), KEYS)
    with engine.snapshot() as view:
        scan = patch.object(type(view), "scan", side_effect=AssertionError)
    with scan, patch.object(engine, "write", side_effect=AssertionError):
        migrate(engine)


@pytest.mark.slow
def test_crash_at_every_write():
    """No store opens on the old rows, the check accepts them, and the work resumes."""
    for writes in itertools.count():
        expected = old_store(engine := memory_backend())
        effects = [DEFAULT] * writes + [StorageError("power failure")]
        crash = patch.object(engine, "write", wraps=engine.write, side_effect=effects)
        with crash, suppress(StorageError):
            migrate(engine)
            break
        with pytest.raises(FormatError, match="convert"):
            Store(engine)
        assert not findings(engine)
        migrate(engine)
        assert contents(engine, tables.KEYSPACES) == expected
    assert writes > 10


@pytest.mark.parametrize("keyspace", [tables.CURRENT, tables.REPLACED, tables.CHANGES])
def test_malformed_row_gets_no_checksum(keyspace):
    """It stops every attempt, and the check names it, so that a salvage skips it."""
    old_store(engine := memory_backend())
    key, row = contents(engine, (keyspace,))[keyspace][-1]
    rows.set_row(engine, keyspace, key, stored := row[:-1] if len(row) > 3 else b"\xff")
    for _ in range(2):
        with pytest.raises(CorruptionError, match=keyspace):
            migrate(engine)
    assert contents(engine, (keyspace,))[keyspace][-1] == (key, stored)
    assert keyspace in {finding.keyspace for finding in findings(engine)}


def test_damage_to_a_converted_row_stays_visible():
    """A conversion that resumes does not seal it again."""
    old_store(engine := memory_backend())
    convert_partly(engine, 1)
    key, stored = contents(engine, (tables.CURRENT,))[tables.CURRENT][0]
    rows.set_row(engine, tables.CURRENT, key, stored.replace(b"/k/", b"/K/"))
    migrate(engine)
    with pytest.raises(CorruptionError):
        Store(engine).get(key)


def test_rows_ahead_of_the_first_flush_are_converted():
    """Format 2 could write them before any META row."""
    old_store(source := memory_backend())
    engine, name = memory_backend(), tables.REPLACED
    write_pairs(engine, name, contents(source, (name,))[name])
    migrate(engine)
    assert not is_due(engine)
    assert not findings(engine)


def test_progress_is_logged(caplog, monkeypatch):
    """After a restart, it counts the rows that were left."""
    monkeypatch.setattr(progress, "REPORT_INTERVAL_S", 0)
    old_store(engine := memory_backend())
    convert_partly(engine, 2)
    with caplog.at_level(logging.INFO, "revstore"):
        migrate(engine)
    percents = [r.fields["percent"] for r in caplog.records if "progress" in r.msg]
    assert percents == sorted(percents)
    assert (percents[0], percents[-1]) == (0, 100)
