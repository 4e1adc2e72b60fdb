"""Stores and clients in programs that have patched the standard library."""

import os
import sys
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest

import revstore
from revstore.errors import UsageError
from tests.support.programs import run_python
from tests.support.tls.server import serve_tls

PROGRAM = Path(__file__).with_name("program.py")
CASES = list(product(["gevent", "freezegun"], ["start", "opened"], ["1", "0"]))
SHORT_CASES = [
    ("gevent", "start", "1"),
    ("gevent", "opened", "0"),
    ("freezegun", "opened", "1"),
]
REFUSALS = """
from gevent import monkey
monkey.patch_all()
import threading, revstore
from msgspec.structs import replace
from revstore.plugin import PluginManager

def make(*arguments):
    threading.Thread(target=threading.Event().wait, name="helper", daemon=True).start()
    return memory.factory(*arguments)

plugins = PluginManager()
memory = plugins.find("backend", "memory")
plugins.register(replace(memory, name="threaded", factory=make, api_version=2))
for call in (
    lambda: revstore.open("data", backend="threaded", plugins=plugins),
    lambda: revstore.connect("unix://absent", transport="grpcio"),
):
    try:
        call()
    except revstore.RevstoreError as error:
        print(error)
"""
EXIT_BESIDE_HUB = """
from gevent import monkey
monkey.patch_all()
import atexit, sys, gevent

@atexit.register  # Before the import, so that it runs after revstore's handlers.
def report():
    print(*events)
    start(lambda: events.append("late")).join()
    print(*events)

from revstore.common import native

events = []
entered = native.Event()

def linger():
    events.append("entered")
    entered.set()
    native.sleep(0.5)
    events.append("left")

def start(callback):
    def run():
        gevent.get_hub().loop.run_callback(callback)
        if sys.argv[1] == "running":
            native.finish_closes()

    thread = native.Thread(target=run, daemon=True)
    thread.start()
    return thread

start(linger)
entered.wait()
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with serve_tls(tmp_path_factory.mktemp("server")) as url_and_ca_file:
        yield url_and_ca_file


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES, ids="-".join)
def test_every_kind_of_store_works(case, server, tmp_path, long_run):
    """Calls, timeouts, renewals and takeovers work, and nothing leaks or complains."""
    if not long_run and case not in SHORT_CASES:
        pytest.skip("needs --long")
    patch, moment, kernels = case
    environment = os.environ | {"REVSTORE_KERNELS": kernels}
    command = "-Wignore:Monkey-patching ssl", PROGRAM, patch, moment, *server
    output = run_python(*command, cwd=tmp_path, env=environment, check_stderr=True)
    assert output == "done"


@pytest.mark.slow
def test_plugins_that_gevent_breaks_are_refused(tmp_path):
    """Their threads would never run."""
    threaded, grpcio = run_python("-c", REFUSALS, cwd=tmp_path).splitlines()
    assert threaded.startswith("gevent has made a plugin's thread 'helper'")
    assert "does not work under gevent" in grpcio


@pytest.mark.parametrize("thread", ["running", "ending"])
def test_no_thread_is_in_its_hub_at_exit(thread):
    """The exit waits for a thread that is in its hub, and no other enters one."""
    output = run_python("-c", EXIT_BESIDE_HUB, thread, check_stderr=True)
    assert output.splitlines() == ["entered left", "entered left"]


def test_eventlet_is_refused(tmp_path, monkeypatch):
    """The error comes before any thread starts."""
    patcher = SimpleNamespace(is_monkey_patched="thread".__eq__)
    monkeypatch.setitem(sys.modules, "eventlet.patcher", patcher)
    for shared in False, True:
        with pytest.raises(UsageError, match="eventlet"):
            revstore.open(tmp_path, shared=shared)
    with pytest.raises(UsageError, match="eventlet"):
        revstore.connect(f"unix://{tmp_path}/absent")
