"""LMDB's file is never unmapped under a reader, wherever that reader is."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager, suppress
from itertools import count

import pytest

import revstore
from revstore.errors import CorruptionError, LockedError, StorageError
from revstore.plugin.manager import PluginManager
from revstore_conformance.backend.harness import read_all, write_pairs
from revstore_lmdb import backend as backend_module
from revstore_lmdb import long_keys
from tests.backends.lmdb_support import MIB, open_lmdb

ROWS = [(b"%02d" % n + b"x" * (600 * (n % 2)), b"v" * 900) for n in range(6)]


@contextmanager
def at_line(at, action):
    """Call ``action`` as a signal handler would, before the backend's ``at``-th line."""
    reached, lines = [], count(1)

    def trace(frame, event, _):
        if not frame.f_globals["__name__"].startswith("revstore_lmdb"):
            return None
        if event == "line" and next(lines) == at:
            reached.append(at)
            action()
        return trace

    sys.settrace(trace)
    try:
        yield reached
    finally:
        sys.settrace(None)


def read(view):
    """Return the right rows, or fail without blaming the file."""
    try:
        assert read_all(view, "rows") == ROWS
    except StorageError as error:
        if isinstance(error, CorruptionError):
            raise


@pytest.mark.slow
@pytest.mark.parametrize("action", ["close", "grow", "defragment"])
def test_unmapping_in_the_middle_of_a_read(tmp_path, action, long_run):
    """A read that its own thread has suspended ends with its rows or an error."""
    for at in count(1, 1 if long_run else 23):
        (directory := tmp_path / str(at)).mkdir()
        with closing(open_lmdb(directory, map_bytes=MIB)) as backend:
            write_pairs(backend, "rows", ROWS)
            view = backend.snapshot()

            def unmap(backend=backend, view=view):
                if action == "close":
                    backend.close()
                elif action == "grow":
                    write_pairs(backend, "rows", [(b"z", bytes(2 * MIB))])
                else:
                    list(backend.compact())
                    view.close()

            # A view that moves to the new map stays open, so its errors stay raw.
            raw = (ReferenceError, ValueError) if action == "grow" else ()
            with at_line(at, unmap) as reached, suppress(*raw):
                read(view)
        if not reached:
            break
    assert at > 300


def test_close_leaves_the_file_to_a_stuck_reader(tmp_path, monkeypatch):
    """Closing returns, and the directory stays mapped and locked until the read does."""
    backend = open_lmdb(tmp_path)
    write_pairs(backend, "rows", ROWS)
    view, inside, resume = backend.snapshot(), threading.Event(), threading.Event()
    real_get = long_keys.get

    def stuck_get(*arguments):
        inside.set()
        resume.wait()
        return real_get(*arguments)

    monkeypatch.setattr(long_keys, "get", stuck_get)
    monkeypatch.setattr(backend_module, "CLOSE_WAIT_S", 0)
    with ThreadPoolExecutor(1) as pool:
        value = pool.submit(view.get, "rows", ROWS[1][0])
        inside.wait()
        view.close()
        backend.close()
        try:
            with pytest.raises(LockedError):
                open_lmdb(tmp_path)
            (closer,) = (t for t in threading.enumerate() if "lmdb-close" in t.name)
        finally:
            resume.set()
    assert value.result() == ROWS[1][1]
    closer.join()
    open_lmdb(tmp_path).close()


def test_closed_views_that_the_program_keeps_cost_nothing(tmp_path):
    """They hold no reader slot, and opening another view does not visit them all."""
    with closing(open_lmdb(tmp_path, readers_max=4)) as backend:
        write_pairs(backend, "rows", ROWS)
        kept = []
        for _ in range(50):
            with backend.snapshot() as view:
                kept.append(scan := view.scan("rows", b"", None, chunk=1))
                next(scan)
        assert len(backend.views._views) <= 4


@pytest.mark.slow
def test_close_races_with_scans(tmp_path, long_run):
    """Readers on other threads get their rows or an error; the process survives."""
    with closing(open_lmdb(tmp_path)) as backend:
        write_pairs(backend, "rows", ROWS)

    def scan(view, started):
        while not view.closed_reason:
            read(view)
            started.set()

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(1) as pool:
            for _ in range(20_000 if long_run else 300):
                backend, started = open_lmdb(tmp_path), threading.Event()
                reader = pool.submit(scan, backend.snapshot(), started)
                started.wait(60)
                backend.close()
                reader.result()
    finally:
        sys.setswitchinterval(interval)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["lmdb", "rocksdb"])
def test_close_races_with_maintenance(tmp_path, name, long_run):
    """A defragmentation reads the files too, so closing waits for its current step."""
    plugins, rows = PluginManager(), [(b"%04d" % n, bytes(100)) for n in range(3000)]
    with closing(plugins.make_backend(name, tmp_path, ["rows"])) as backend:
        write_pairs(backend, "rows", rows)

    def maintain(backend):
        while True:
            list(backend.compact())

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(1) as pool:
            for number in range(1000 if long_run else 30):
                backend = plugins.make_backend(name, tmp_path, ["rows"])
                worker = pool.submit(maintain, backend)
                wait([worker], number % 30 / 2000)
                backend.close()
                reopened = plugins.make_backend(name, tmp_path, ["rows"])
                with closing(reopened), reopened.snapshot() as view:
                    assert view.count("rows", b"", None) == len(rows)
                with pytest.raises(StorageError, match="is closed"):
                    worker.result()
    finally:
        sys.setswitchinterval(interval)


@pytest.mark.slow
@pytest.mark.parametrize("action", ["reopen", "grow"])
def test_signal_handler_that_suspends_a_read_can_wait_for_the_store(tmp_path, action):
    """The store's thread needs the view that the handler's own thread is reading."""
    options = {"backend_options": {"map_bytes": MIB}}
    store = revstore.open(tmp_path, **options)
    store.put("key", "value")
    store.sync()
    store.get("key")

    def handler():
        store.put("large", bytes(MIB))
        store.sync()
        if action == "reopen":
            store.close()
            revstore.open(tmp_path, **options).close()

    # The fourth line of the backend's ``get`` is the first that holds the lock.
    with at_line(4, handler) as reached, suppress(revstore.errors.ClosedError):
        assert store.get("key").value == b"value"
    assert reached
    store.close()
