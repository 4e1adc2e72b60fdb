"""``EngineBackend`` on engines unlike SQLite, whose example runs the whole suite."""

import multiprocessing
import re
from contextlib import closing
from itertools import product
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from revstore.errors import (
    CorruptionError,
    FormatError,
    PluginError,
    PoisonedError,
    StorageError,
    UsageError,
)
from revstore.interfaces._engine_threads import OwnerThread
from revstore_conformance.backend.harness import (
    KEYSPACES,
    contents,
    expect_errors,
    numbered_rows,
    read_all,
    write,
    write_calls,
)
from revstore_conformance.harness import Subject
from revstore_conformance.testing import conformance_test
from tests.support.plugins import strict_engine
from tests.support.plugins.strict_engine import FlatEngine, ShortKeyEngine, StrictView

ABOUT_ROWS = re.compile(
    "edge_case|longest_key|^order_|every_pair|every_small|other_reads|any_order"
    "|snapshot_is|closed_(backend|snapshot)$|readers_during|rereads|returned|sorted"
    "|multi_gets|limits_keep|keys_and_counts"
)
SUBJECT = Subject(kind="backend", module=strict_engine.__name__, name="", quick=True)


@pytest.mark.slow
@pytest.mark.sample(every=2)
@pytest.mark.parametrize(
    "engine", ["FlatEngine", "ShortKeyEngine", "RangeEngine", "BoundEngine"]
)
@pytest.mark.parametrize("check", list(filter(ABOUT_ROWS.search, SUBJECT.checks())))
def test_rows_follow_the_contract(engine, check, tmp_path):
    """Prefixes, shortened keys, listed ranges and reopened views change no answer."""
    conformance_test(replace(SUBJECT, name=engine))(SUBJECT.checks()[check], tmp_path)


def test_any_lost_batches_are_noticed(tmp_path):
    """Of all subsets of its batches, a store opens only with the whole set."""
    rows = numbered_rows(5)
    log = []
    with closing(FlatEngine(tmp_path, KEYSPACES, log)) as backend:
        for row in rows:
            write(backend, [row])
    for is_kept in list(product((True, False), repeat=len(log)))[1:]:
        kept = [batch for batch, keep in zip(log, is_kept, strict=True) if keep]
        with pytest.raises(CorruptionError, match="missing, damaged or outdated"):
            FlatEngine(tmp_path, KEYSPACES, kept)
    (tmp_path / "durable").unlink()  # Losing the witness loses no data.
    with closing(FlatEngine(tmp_path, KEYSPACES, log)) as backend:
        assert contents(backend)["alpha"] == rows


def test_only_an_unfinished_creation_starts_again(tmp_path):
    """Files that may hold data are kept, even without a witness."""
    crashes = [KeyboardInterrupt()]
    header = tmp_path / "header"

    class Fragile(FlatEngine):
        def open_engine(self, create):
            header.touch(exist_ok=False)
            if crashes:
                raise crashes.pop()
            super().open_engine(create)

    (tmp_path / "directory.id").touch()
    (tmp_path / "lost+found").mkdir()
    with pytest.raises(KeyboardInterrupt):
        Fragile(tmp_path, KEYSPACES)
    Fragile(tmp_path, KEYSPACES).close()
    assert (tmp_path / "directory.id").exists()
    assert (tmp_path / "lost+found").exists()
    (tmp_path / "durable").unlink()
    for _ in range(2):
        with pytest.raises(StorageError, match="FileExistsError"):
            Fragile(tmp_path, KEYSPACES)


@pytest.mark.parametrize("name", ["lost+found", ".snapshot", ".damaged", "tables"])
def test_only_the_engines_folders_are_read(tmp_path, name):
    """The others at a disk's root may be unreadable, and must not use up the quota."""
    (tmp_path / name).mkdir()
    (tmp_path / name / "file").write_bytes(bytes(10_000))
    with closing(FlatEngine(tmp_path, KEYSPACES)) as backend:
        assert (backend.stats().size_bytes >= 10_000) == (name == "tables")


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_child_cannot_reopen_what_was_open_at_the_fork(tmp_path):
    """It would lose its writes with SQLite. A store that was closed by then opens."""
    forks = multiprocessing.get_context("fork")
    is_released = forks.Event()
    closed = FlatEngine(tmp_path / "closed", KEYSPACES)
    closed.close()

    def reopen_both():
        is_released.wait()
        FlatEngine(closed.directory, KEYSPACES, closed.log).close()
        for _ in range(2):
            with pytest.raises(StorageError, match="does not survive a fork"):
                FlatEngine(inherited.directory, KEYSPACES, inherited.log)

    child = forks.Process(target=reopen_both)
    with closing(FlatEngine(tmp_path / "inherited", KEYSPACES)) as inherited:
        child.start()
    is_released.set()
    child.join()
    assert child.exitcode == 0


def test_another_key_limit_is_refused(tmp_path):
    """Long keys would be looked up in the wrong place."""
    log = []
    ShortKeyEngine(tmp_path, KEYSPACES, log).close()
    with pytest.raises(FormatError, match="key_bytes_max = 543"):
        FlatEngine(tmp_path, KEYSPACES, log)


def test_keyspaces_with_similar_names_stay_apart(tmp_path):
    """One name may begin with another, but none may be the reserved one."""
    names = ("a", "a\1", "ab")
    with closing(FlatEngine(tmp_path, names)) as backend:
        write(backend, [(b"b", b"v")], keyspaces=names)
        write(backend, delete_ranges=[(b"", None)], keyspaces=["a"])
        assert list(map(len, contents(backend, names).values())) == [0, 1, 1]
    for name in ("revstore_batches", "a\0"):
        with pytest.raises(UsageError, match="cannot be named"):
            FlatEngine(tmp_path, [name])


@pytest.mark.parametrize(
    "capability", ["reuses_space", "compact", "defers_deletes", "verify", "checkpoint"]
)
def test_capability_needs_its_method(capability, tmp_path):
    """A capability that was left over from the template is reported at once."""

    class Boasting(FlatEngine):
        capabilities = replace(FlatEngine.capabilities, **{capability: True})

    with pytest.raises(PluginError, match=f"declares {capability}=True; write its"):
        Boasting(tmp_path, KEYSPACES)


@pytest.mark.parametrize("method", ["commit", "merge_log", "used_bytes"])
@pytest.mark.parametrize(
    ("raised", "reported"),
    [
        (ValueError, StorageError),
        (EOFError, CorruptionError),
        (KeyboardInterrupt, KeyboardInterrupt),
    ],
)
def test_any_failure_of_a_write_poisons(
    method, raised, reported, tmp_path, monkeypatch
):
    """Closing then commits nothing more, and frees the directory."""
    monkeypatch.setattr(FlatEngine, "is_damage", lambda _, e: isinstance(e, EOFError))
    with closing(FlatEngine(tmp_path, KEYSPACES)) as backend:
        setattr(backend, method, failing := Mock(side_effect=raised))
        with pytest.raises(reported) as caught:
            write(backend, numbered_rows(1))
        assert caught.type is reported
        expect_errors(PoisonedError, **write_calls(backend))
    assert failing.call_count == 1
    FlatEngine(tmp_path, KEYSPACES, backend.log).close()


def test_compaction_in_steps(tmp_path):
    """Writes run between steps, and only the engine's own exceptions poison."""
    errors = [OSError("sync failed"), StorageError("no room")]

    class Stepping(FlatEngine):
        def compact_engine(self):
            yield
            raise errors.pop()

    with closing(Stepping(tmp_path, KEYSPACES)) as backend:
        for message in ("no room", "sync failed"):
            next(steps := backend.compact())
            write(backend, numbered_rows(1))
            with pytest.raises(StorageError, match=message):
                next(steps)
        expect_errors(PoisonedError, **write_calls(backend))


def test_inclusive_upper_bound_is_an_error(tmp_path, monkeypatch):
    """A reverse scan would otherwise return the same row forever."""
    iterate = StrictView.iterate

    def inclusive(view, keyspace, lo, hi, reverse):
        return iterate(view, keyspace, lo, hi + b"\0", reverse)

    monkeypatch.setattr(StrictView, "iterate", inclusive)
    with closing(FlatEngine(tmp_path, KEYSPACES)) as backend:
        write(backend, numbered_rows(2))
        with pytest.raises(StorageError, match="outside lo <= key < hi"):
            read_all(backend.snapshot(), "alpha", reverse=True, chunk=1, limit=9)


def test_interrupt_leaves_no_view_on_a_thread(tmp_path, monkeypatch):
    """Ctrl-C ends only the wait; the view's thread still opens the view."""
    call = OwnerThread.call

    def interrupted(thread, *args):
        monkeypatch.undo()
        call(thread, *args)
        raise KeyboardInterrupt

    with closing(strict_engine.BoundEngine(tmp_path, ["rows"])) as backend:
        monkeypatch.setattr(OwnerThread, "call", interrupted)
        with pytest.raises(KeyboardInterrupt):
            backend.snapshot()
        assert not backend.views
        backend.snapshot().close()
