"""``EngineBackend`` uses a view's optional reads, and keeps its guarantees with them."""

import multiprocessing
import re
from contextlib import closing
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces._engine_chunks import CHUNK_BYTES
from revstore_conformance.backend.harness import KEYSPACES, numbered_rows, write
from revstore_conformance.harness import Subject
from revstore_conformance.testing import conformance_test
from tests.support.plugins import offering_engine
from tests.support.plugins.offering_engine import OfferingEngine, OfferingView

ABOUT_READS = re.compile(
    "edge_case|longest_key|every_small|other_reads|agree_with|limits_keep|scan_chunks"
    "|independent_bytes|closed_snapshot$"
)
SUBJECT = Subject(kind="backend", module=offering_engine.__name__, name="", quick=True)
READS = {
    "get": lambda snapshot: snapshot.get("alpha", b"0001"),
    "get_many": lambda snapshot: snapshot.get_many("alpha", [b"0001", b"x"]),
    "iterate_limited": lambda snapshot: list(snapshot.scan("alpha", b"", None)),
    "iterate_keys": lambda snapshot: snapshot.scan_keys("alpha", b"", None, 2),
    "count_some": lambda snapshot: snapshot.count("alpha", b"", None),
}
"""The read of a snapshot that calls each method of a view."""


@pytest.fixture
def snapshot(tmp_path):
    with closing(OfferingEngine(tmp_path, KEYSPACES)) as backend:
        write(backend, numbered_rows(3))
        yield backend.snapshot()


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["OfferingEngine", "BoundOfferingEngine"])
@pytest.mark.parametrize("check", list(filter(ABOUT_READS.search, SUBJECT.checks())))
def test_reads_follow_the_contract(engine, check, tmp_path):
    """Reused buffers, rows past the range, long keys and threads change no answer."""
    conformance_test(replace(SUBJECT, name=engine))(SUBJECT.checks()[check], tmp_path)


@pytest.mark.parametrize("method", READS)
@pytest.mark.parametrize(
    ("raised", "reported"),
    [
        (ValueError, StorageError),
        (GeneratorExit, StorageError),
        (EOFError, CorruptionError),
        (KeyboardInterrupt, KeyboardInterrupt),
    ],
)
def test_failure_is_translated(method, raised, reported, tmp_path, monkeypatch):
    """The snapshot works again afterwards, so its lock is free."""
    monkeypatch.setattr(OfferingEngine, "is_damage", lambda _, e: type(e) is EOFError)
    with closing(OfferingEngine(tmp_path, KEYSPACES)) as backend:
        snapshot = backend.snapshot()
        with monkeypatch.context() as patch:
            patch.setattr(OfferingView, method, Mock(side_effect=raised))
            with pytest.raises(reported) as caught:
                READS[method](snapshot)
        assert caught.type is reported
        READS[method](snapshot)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_is_rejected_although_the_lock_is_held(snapshot):
    """Another thread may be reading at the fork, and will never release the lock."""

    def read_everything():
        for read in READS.values():
            with pytest.raises(StorageError, match="before a fork"):
                read(snapshot)

    child = multiprocessing.get_context("fork").Process(target=read_everything)
    with snapshot._lock:
        child.start()
    child.join()
    assert child.exitcode == 0


@pytest.mark.parametrize(
    ("method", "result", "message"),
    [
        ("get_many", [b"v"], "one value for each key"),
        ("get_many", [b"v"] * 3, "one value for each key"),
        ("iterate_limited", [(b"alpha\0", 7)], "TypeError"),
        ("iterate_keys", [7], "TypeError"),
        ("count_some", (1, b"alpha\0"), "not above lo"),
    ],
)
def test_impossible_result_is_an_error(method, result, message, snapshot, monkeypatch):
    """It would give a key another's value, or make a count run forever."""
    monkeypatch.setattr(OfferingView, method, lambda *_: result)
    with pytest.raises(StorageError, match=message):
        READS[method](snapshot)


def test_key_below_the_range_is_an_error(snapshot, monkeypatch):
    """A count would resume from it forever."""
    monkeypatch.setattr(OfferingView, "iterate_keys", lambda *_: [b"alpha\0a"])
    with pytest.raises(StorageError, match="outside lo <= key < hi"):
        snapshot.scan_keys("alpha", b"b", None, 1)


def test_count_without_its_own_method_reads_no_rows(snapshot, monkeypatch):
    """It lists the keys instead."""
    monkeypatch.setattr(OfferingView, "count_some", lambda *_: None)
    monkeypatch.setattr(OfferingView, "iterate_limited", None)
    assert snapshot.count_some("alpha", b"", None, 2) == (2, b"0001\0")
    assert snapshot.count("alpha", b"", None) == 3


def test_large_values_end_a_chunk_early(tmp_path):
    """A limit of a thousand rows must not bring a thousand large values into memory."""
    with closing(OfferingEngine(tmp_path, KEYSPACES)) as backend:
        write(backend, numbered_rows(5, bytes(CHUNK_BYTES // 2)))
        chunks = backend.snapshot().scan("alpha", b"", None)
        assert list(map(len, chunks)) == [2, 2, 1]


def test_engine_learns_the_limit_and_all_keys(snapshot, monkeypatch):
    """A remote engine then needs one request for each read."""
    monkeypatch.setattr(OfferingView, "iterate_limited", rows := Mock(return_value=()))
    monkeypatch.setattr(
        OfferingView, "get_many", many := Mock(return_value=[None] * 100)
    )
    list(snapshot.scan("alpha", b"a", b"b", reverse=True, limit=7))
    snapshot.get_many("alpha", [b"k"] * 100)
    rows.assert_called_once_with("alpha", b"alpha\0a", b"alpha\0b", True, 7)
    many.assert_called_once_with("alpha", [b"alpha\0k"] * 100)
