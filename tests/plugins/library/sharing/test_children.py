"""Shared stores in forked children and in process pools."""

import pytest

from tests.support.programs import run_python

pytestmark = pytest.mark.slow

POOL = """
import multiprocessing, sys
from concurrent.futures import ProcessPoolExecutor
import revstore
from revstore.codecs import Json

def write(store):
    return store.put("key", 1).revision

if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    with revstore.open("data", shared=True, codec=Json(int)) as store:
        with ProcessPoolExecutor(2, context) as pool:
            assert len(set(pool.map(write, [store] * 20))) == 20
        print(store.get("key").version)
"""
ORPHAN = """
import os, signal, sys
import revstore

store = revstore.open("data", shared=True, backend=sys.argv[1])
store.put("key", "parent")
store.sync()
reading, writing = os.pipe()
if os.fork():
    os.read(reading, 1)
    sys.exit() if sys.argv[2] == "exit" else os.execv("/bin/sh", ["sh", "-c", ":"])
signal.alarm(60)
with store:
    store.put("key", "child")
    os.write(writing, b".")
    while not store.is_owner:
        store.get("key")
    store.put("key", "heir")
    store.sync()
    print(store.get("key").version)
"""
BUSY = """
import os, signal, sys, threading
from contextlib import suppress
import revstore

def work(started):
    with suppress(revstore.errors.ClosedError):
        while True:
            store.put_many({f"row/{number}": "x" * 1000 for number in range(50)})
            store.sync()
            assert len(list(store.range(prefix="row/"))) == 50
            started.set()

def on_import():
    if os.getpid() == first:
        importing.set()
        forked.wait()

first, importing, forked = os.getpid(), threading.Event(), threading.Event()
store = revstore.open("data", shared=True, auto_compaction_retention=3600)
for generation in range(int(sys.argv[1])):
    for _ in range(2):
        started = threading.Event()
        threading.Thread(target=work, args=[started]).start()
        started.wait()
    with store.lease(600, keep=True) as lease:
        if not generation:
            threading.Thread(target=store.run, args=[lambda _: __import__("slow")]).start()
            importing.wait()
        if os.fork():
            forked.set()
            store.close()
            os._exit(0)
    signal.alarm(60)
    from slow import done
    while not store.is_owner:
        store.get("key")
    store.put("key", "", lease=lease)
print(store.get("key").version)
"""
WORKER = """
import multiprocessing, os, sys, threading
import revstore

def write_late(store):
    threading.main_thread().join()
    while not store.is_owner:
        store.get("key")
    store.put("key", "late")

def work(store, attached):
    store.get("key")
    attached.set()
    threading.Thread(target=write_late, args=[store]).start()

if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    with revstore.open("data", shared=True) as store:
        attached = context.Event()
        worker = context.Process(target=work, args=[store, attached])
        worker.start()
        attached.wait()
    worker.join()
    assert not os.path.exists("data/shared/owner")
    with revstore.open("data") as store:
        print(store.get("key").value.decode())
"""
CELERY = """
import os, sys, types, revstore

receivers = {}
signal = types.SimpleNamespace(
    connect=receivers.setdefault, disconnect=lambda each: receivers.pop(each, None)
)
sys.modules["celery.signals"] = types.SimpleNamespace(worker_process_shutdown=signal)
store = revstore.open("data", shared=True)
for receiver in receivers:
    receiver(sender=None, pid=os.getpid(), exitcode=0)
os._exit(0)
"""
COPIES = """
import pickle, signal, time, unittest, revstore
from revstore_library.client.process_thread import UNPICKLED_MAX
from revstore_library.embedded.open_stores import stores

signal.alarm(60)
for _ in range(UNPICKLED_MAX + 3):
    with revstore.open("data", shared=True) as store:
        pickle.loads(pickle.dumps(store)).get("key")
while len(stores) > UNPICKLED_MAX:
    time.sleep(0.01)
unittest.TestCase().assertRaises(revstore.errors.ClosedError, pickle.dumps, store)
"""
ROCKSDB = """
import os, signal, subprocess, sys
import revstore

store = revstore.open("data", shared=True, backend="rocksdb", call_timeout_s=1)
store.put("key", "parent")
if os.fork():
    sys.exit()
signal.alarm(60)

def read():
    try:
        return store.get("key").value.decode()
    except revstore.RevstoreError as error:
        return f"{error}"

while "fork" not in (reason := read()):
    pass
other = "import revstore; s = revstore.open('data', shared=True, backend='rocksdb'); input()"
with subprocess.Popen([sys.executable, "-c", other], stdin=subprocess.PIPE) as owner:
    while read() != "parent":
        pass
    owner.communicate(b".")
print(reason)
"""


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_pool_gets_the_store(tmp_path, method):
    """It arrives with its codec."""
    (tmp_path / "program.py").write_text(POOL)
    assert run_python("program.py", method, cwd=tmp_path).strip() == "20"


@pytest.mark.parametrize("end", ["exit", "vanish"])
@pytest.mark.parametrize("backend", ["lmdb", "memory"])
def test_child_takes_over_from_its_parent(tmp_path, backend, end):
    """It has inherited the parent's sockets and an open engine, as a daemon does."""
    assert run_python("-c", ORPHAN, backend, end, cwd=tmp_path).strip() == "3"


def test_children_of_a_busy_owner_take_over(tmp_path, long_run):
    """Each generation is forked amid reads, flushes and an import, and keeps no lease."""
    (tmp_path / "slow.py").write_text("import __main__\n__main__.on_import()\ndone = 1")
    generations = f"{100 if long_run else 5}"
    output = run_python(
        "-Wignore", "-c", BUSY, generations, cwd=tmp_path, check_stderr=True
    )
    assert output.strip() == generations


def test_child_cannot_take_rocksdb_over(tmp_path):
    """Its calls say why, until another process owns the store."""
    assert "RocksDB's threads" in run_python("-c", ROCKSDB, cwd=tmp_path)


@pytest.mark.parametrize("method", ["fork", "forkserver"])
def test_worker_hands_over_after_its_threads(tmp_path, method):
    """These workers run no exit handlers."""
    (tmp_path / "program.py").write_text(WORKER)
    assert run_python("program.py", method, cwd=tmp_path).strip() == "late"


def test_celery_worker_hands_over(tmp_path):
    """It sends a signal, which the test imitates, and then calls ``os._exit``."""
    run_python("-c", CELERY, cwd=tmp_path)
    assert not (tmp_path / "data/shared/owner").exists()


def test_unused_copies_are_closed(tmp_path):
    """A worker that gets a newly opened store with each task does not collect them."""
    run_python("-Werror", "-c", COPIES, cwd=tmp_path, check_stderr=True)
