"""A local fault stops the member instead of changing an entry's outcome."""

from __future__ import annotations

from io import UnsupportedOperation
from unittest.mock import Mock

import pytest
from google.protobuf.message import DecodeError

from revstore import errors
from revstore.errors import CorruptionError, StorageError
from revstore.types import Entry, EntryType
from revstore_member.state.apply import cluster, entries, txn
from revstore_member.state.mvcc.writes.layers import Layers
from revstore_member.state.requests import Tag
from tests.plugins.member.state.apply.member import open_member
from tests.support.requests import ops

OUT_OF_MEMORY = DecodeError("Error parsing message with type 'x': Arena alloc failed")
LOCAL = [
    IndexError(),
    KeyError(),
    AssertionError(),
    RuntimeError(),
    SystemError(),
    MemoryError(),
    OSError(),
    UnsupportedOperation(),
    CorruptionError(),
    OUT_OF_MEMORY,
    errors.INSTALLING.fresh(),
]
TXN = ops.txn(ops.put(b"a"), ops.delete(b"b"))


@pytest.fixture
def shell(tmp_path):
    return open_member(tmp_path)


@pytest.mark.parametrize("fault", LOCAL, ids=lambda fault: type(fault).__name__)
def test_local_faults_are_raised(shell, monkeypatch, fault):
    """No route through the state machine turns such a fault into a result."""
    machine = shell.replica.machine
    monkeypatch.setattr(Layers, "stored", Mock(side_effect=fault))
    for apply in (
        lambda: machine.apply(Tag.PUT, ops.put(b"new").request_put, None),
        lambda: machine.apply(Tag.TXN, TXN, None),
    ):
        with pytest.raises(type(fault)):
            apply()


def test_engine_errors_are_local(shell, monkeypatch):
    """The type of an engine's exception does not matter."""
    view = shell.replica.store.layers.snapshot
    monkeypatch.setattr(view, "_get", Mock(side_effect=ValueError("closed file")))
    with pytest.raises(StorageError, match="closed file"):
        shell.replica.machine.apply(Tag.PUT, ops.put(b"new").request_put, None)


def test_errors_are_local_once_damage_is_known(shell, monkeypatch):
    """A damaged row could be the cause of any exception."""
    shell.replica.store.backend.damage = CorruptionError("found earlier")
    monkeypatch.setattr(txn, "delete_key", Mock(side_effect=ValueError("bad row")))
    with pytest.raises(ValueError, match="bad row"):
        shell.replica.machine.apply(Tag.TXN, TXN, None)


def test_parser_out_of_memory(shell, monkeypatch):
    """An entry that could not be parsed for lack of memory is not skipped."""
    monkeypatch.setattr(entries, "decode", Mock(side_effect=OUT_OF_MEMORY))
    monkeypatch.setattr(cluster, "_decode_conf_change", entries.decode)
    with pytest.raises(DecodeError):
        shell.replica.machine.apply_entry(b"entry")
    with pytest.raises(DecodeError):
        cluster.decode_conf_change(Entry(1, 1, b"entry", EntryType.CONF_CHANGE))
