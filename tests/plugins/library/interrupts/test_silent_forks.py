"""A fork that runs none of Python's hooks, as in a server that is written in C."""

import os
import sys

import pytest

from revstore.common import fork
from tests.support.programs import run_python

needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

# Without its hooks, Python itself can hang in the child if another thread was waiting
# for the GIL. The program therefore keeps only a fork through which the others slept.
PROGRAM = """
import ctypes, os, pathlib, re, signal, sys
from revstore.common import fork
if sys.argv[3] == "pid":  # As on a system whose kernel cannot wipe a page.
    fork.same_process = fork._PidFlag()
    fork.same_process[0] = 1
import revstore

kind, expression = sys.argv[1:3]
store = owner = revstore.open("data", shared=kind != "alone")
if kind == "client":
    store = revstore.connect("shared://data")
store.put("key", "old")
owner.sync()
owner.get("key")

def count_context_switches():
    # Return the counts of the other threads, or None if one of them is awake.
    switches = {}
    for thread in set(os.listdir("/proc/self/task")) - {str(os.getpid())}:
        try:
            status = pathlib.Path(f"/proc/self/task/{thread}/status").read_text()
        except (FileNotFoundError, ProcessLookupError):
            return None
        if "S (sleeping)" not in status:
            return None
        switches[thread] = re.findall("ctxt_switches:.*", status)
    return switches

def fork_while_threads_sleep():
    while True:
        if (before := count_context_switches()) is None:
            continue
        child = ctypes.PyDLL(None).fork()
        if child == 0 or count_context_switches() == before:
            return child
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)

reading, writing = os.pipe()
if child := fork_while_threads_sleep():
    store.put("key", "new")
    os.write(writing, b".")
    assert os.waitpid(child, 0)[1] == 0
    assert store.get("key").value == b"new"
    store.close()
    owner.close()
else:
    signal.alarm(60)
    os.read(reading, 1)
    try:
        print(eval(expression))
    except revstore.errors.Unavailable as error:
        print(error)
"""
FIRST_CALLS = {
    "get": ("store.get('key').value", "b'new'"),
    "range": ("[pair.value for pair in store.range()]", "[b'new']"),
    "put": ("store.put('other', '').revision", "4"),
    "watch": ("next(store.watch('key', start_revision=3)).key", "b'key'"),
}


@needs_proc
@pytest.mark.slow
@pytest.mark.sample("get-*-page", "range-alone-pid", "put-shared-pid")
@pytest.mark.parametrize("flag", ["page", "pid"])
@pytest.mark.parametrize("kind", ["alone", "shared", "client"])
@pytest.mark.parametrize("call", FIRST_CALLS)
def test_first_call_notices_the_fork(tmp_path, call, kind, flag):
    """The child gets a current answer, or an error if the store is not shared."""
    expression, expected = FIRST_CALLS[call]
    output = run_python("-c", PROGRAM, kind, expression, flag, cwd=tmp_path)
    assert ("across a fork" if kind == "alone" else expected) in output


@needs_proc
@pytest.mark.slow
@pytest.mark.sample("None-shared")
@pytest.mark.parametrize("kind", ["alone", "shared", "client"])
@pytest.mark.parametrize("expression", ["None", "store.close()"])
def test_child_ends_without_touching_the_store(tmp_path, expression, kind):
    """It does not wait for its parent's threads, and the parent's store still works."""
    output = run_python("-c", PROGRAM, kind, expression, "page", cwd=tmp_path)
    if kind == "alone" and expression != "None":  # Like every other call.
        assert "across a fork" in output
    else:
        assert output.strip() == "None"


def test_pid_flag(monkeypatch):
    """Like the page, it reads as 0 in another process."""
    flag = fork._PidFlag()
    flag[0] = 1
    assert flag[0]
    monkeypatch.setattr(os, "getpid", lambda: -1)
    assert not flag[0]
