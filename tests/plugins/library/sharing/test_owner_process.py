"""``shared="process"``: the owner starts, stays and ends by itself."""

import os
import pickle
import shutil
import signal
import socket
import subprocess
import sys
from types import SimpleNamespace

import psutil
import pytest

import revstore
import revstore_library
from revstore import errors
from revstore.plugin.manager import PluginManager
from revstore.recipes import Lock, Queue
from revstore_library.client.shared_files import SharedFiles, is_locked
from revstore_library.embedded.settings import make_settings
from revstore_library.embedded.sharing import client_files, client_shell, launch
from tests.plugins.library.sharing.opening import (
    client,
    has_other_owner,
    owner_of,
    run_first_in_owner,
    shared,
)
from tests.support.process import wait_for
from tests.support.sharer import Sharer

pytestmark = pytest.mark.slow
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


def other_client(path):
    return Sharer(path, shared="process", call_timeout_s=120)


def wait_for_end(path):
    wait_for(lambda: not is_locked(SharedFiles(path).process), "the owner's end")


def wait_for_no_children(sharer):
    wait_for(lambda: not psutil.Process(sharer.pid).children(), "no children")


def test_last_close_frees_the_directory(tmp_path):
    """Other settings, or no sharing at all, work at once."""
    with client(tmp_path) as store, pickle.loads(pickle.dumps(store)) as copy:
        store.put("a", "1")
        assert (store.is_owner, copy.is_owner) == (False, False)
        assert owner_of(tmp_path).pid != os.getpid()
    with client(tmp_path, max_txn_ops=5) as store:
        store.put("b", "2")
    with revstore.open(tmp_path) as store:
        assert store.count(prefix="") == 2


SLOW_CLOSE = """
from revstore_library.embedded.sharing.shell import SharedShell
close = SharedShell._close_member
SharedShell._close_member = lambda self: (open({gate!r}).read(), close(self))"""


def test_last_close_outwaits_a_slow_owner(tmp_path, monkeypatch):
    """The archive's last uploads may take minutes, and a container's end would stop them."""
    files, gate = SharedFiles(tmp_path / "data"), tmp_path / "gate"
    os.mkfifo(gate)
    run_first_in_owner(monkeypatch, SLOW_CLOSE.format(gate=f"{gate}"))
    clock = SimpleNamespace(now_s=0)

    def sleep(_):
        if not holder.closed:
            progress = files.read_progress()
            wait_for(lambda: files.read_progress() > progress, "a sign of life")
            clock.now_s += client_shell.EXIT_WAIT_S / 2
        if clock.now_s > client_shell.EXIT_WAIT_S:
            holder.close()

    with open(gate, "r+b", buffering=0) as holder, client(files.directory) as store:
        native = SimpleNamespace(monotonic=lambda: clock.now_s, sleep=sleep)
        monkeypatch.setattr(client_shell, "native", native)
        store.close()
        assert not is_locked(files.process)


@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGINT])
def test_owner_survives_its_starter(tmp_path, end):
    """It is in no session of the application's, so a Ctrl-C does not reach it."""
    with other_client(tmp_path) as starter, client(tmp_path) as store:
        owner = owner_of(tmp_path)
        assert os.getsid(owner.pid) != os.getsid(starter.pid)
        wait_for_no_children(starter)
        os.kill(starter.pid, end)
        starter.kill()
        store.put("a", "1")
        assert owner_of(tmp_path) == owner


@linux_only
def test_first_process_of_a_container_keeps_no_zombie(tmp_path):
    """It adopts every orphan, as does a process with PR_SET_CHILD_SUBREAPER."""
    with other_client(tmp_path / "first") as app:
        assert (
            app.evaluate('__import__("ctypes").CDLL(None).prctl(36, 1, 0, 0, 0)') == 0
        )
        app.evaluate(f'revstore.open("{tmp_path}/second", shared="process").close()')
        wait_for_no_children(app)


def test_starting_owner_recreates_no_directory(tmp_path, monkeypatch):
    """Its starter was killed, and a clean-up has deleted the directory."""
    files = SharedFiles(tmp_path / "data")
    files.folder.mkdir(parents=True)
    run_first_in_owner(monkeypatch, "import shutil; shutil.rmtree(sys.argv[-1])")
    started = launch.launch(files, make_settings(files.directory), 0)
    wait_for(started.is_done, "the owner's report")
    started.close()
    assert not files.directory.exists()


def test_owner_ends_after_a_killed_client(tmp_path):
    """The next program may come at once, with other settings."""
    other_client(tmp_path).kill()
    client(tmp_path, max_txn_ops=5).close()
    other_client(tmp_path).kill()
    wait_for_end(tmp_path)
    assert not any(SharedFiles(tmp_path).clients.iterdir())


@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGTERM])
def test_owner_is_replaced(tmp_path, end):
    """Watches and locks go on."""
    with client(tmp_path) as store, store.watch("a") as watcher:
        with Lock(store, "lock").take() as held:
            first = owner_of(tmp_path)
            first.send_signal(end)
            wait_for(lambda: has_other_owner(tmp_path, first), "another owner")
            assert store.txn([held.holds], [revstore.Put("a", "1")]).succeeded
        assert watcher.next_event().value == b"1"


def test_owner_inherits_no_pipe_or_socket(tmp_path):
    """A shell would wait for the pipe's end, and a restarted server for its port."""
    reading, writing = os.pipe()
    os.set_inheritable(writing, True)
    os.set_blocking(reading, False)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.set_inheritable(True)
        with client(tmp_path), open(reading, "rb") as pipe:
            os.close(writing)
            assert pipe.read() == b""
            assert not owner_of(tmp_path).net_connections("inet")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"backend": "absent"}, errors.PluginError),
        ({"backend_options": {"absent": 1}}, errors.ConfigError),
        ({"plugins": PluginManager()}, errors.UsageError),
    ],
)
def test_startup_errors_reach_the_caller(tmp_path, options, error):
    """They keep their types, and leave the directory usable."""
    with pytest.raises(error, match=r"absent|installed plugins"):
        client(tmp_path, **options)
    client(tmp_path).close()


def test_unshared_store_is_reported(tmp_path):
    """The error says how to share it."""
    with revstore.open(tmp_path), pytest.raises(errors.LockedError, match="shared="):
        client(tmp_path)


def test_python_is_found_beside_another_executable(tmp_path, monkeypatch):
    """In uWSGI, ``sys.executable`` is the server."""
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi")
    client(tmp_path).close()


@linux_only
def test_long_search_path(tmp_path, monkeypatch):
    """Nix and Bazel give each package an entry of its own."""
    entries = [f"{tmp_path}/{number:0200}" for number in range(500)]
    monkeypatch.setattr(sys, "path", sys.path + entries)
    client(tmp_path).close()


def test_owner_imports_only_what_its_starter_would(tmp_path):
    """That one ignores the environment, and has left the directory that "." stood for."""
    (tmp_path / "uploads").mkdir()
    (tmp_path / "uploads/signal.py").write_text("raise SystemExit('wrong module')")
    program = (
        "import os, sys; sys.path.insert(0, '.'); import revstore; os.chdir('uploads');"
        "revstore.open('data', shared='process').close()"
    )
    environment = {**os.environ, "PYTHONHOME": f"{tmp_path}"}
    command = [sys.executable, "-I", "-c", program]
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)


def test_frozen_program_is_told_what_to_set(tmp_path, monkeypatch):
    """So is one whose chosen Python is absent, or lacks revstore."""
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    without_revstore = tmp_path / "python"
    without_revstore.write_text(f'#!/bin/sh\nexec "{sys.executable}" -IS "$@"\n')
    without_revstore.chmod(0o700)
    for python in ("", tmp_path / "absent", without_revstore):
        monkeypatch.setenv(launch.PYTHON_VARIABLE, f"{python}")
        with pytest.raises(errors.ConfigError, match="set REVSTORE_PYTHON"):
            client(tmp_path / "data")
    monkeypatch.setenv(launch.PYTHON_VARIABLE, sys.executable)
    client(tmp_path / "data").close()


def test_old_owner_ends_with_the_old_clients(tmp_path, monkeypatch):
    """During a reload, there is always some client."""
    with other_client(tmp_path) as old:
        first = owner_of(tmp_path)
        for module in (client_files, launch):
            monkeypatch.setattr(module, "INSTALLATION", "99.0.0")
        with client(tmp_path) as new:
            old.exit()
            wait_for(lambda: has_other_owner(tmp_path, first), "another owner")
            new.put("a", "1")


def test_owner_ends_with_the_clients_of_its_installation(tmp_path, monkeypatch):
    """A deployment deletes the last one's files, and an owner imports some only later."""
    data, old_files = tmp_path / "data", tmp_path / "old"
    shutil.copytree(revstore_library.__path__[0], old_files / "revstore_library")
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", f"{old_files}")
        patch.chdir(old_files)
        old = other_client(data)
    with old, client(data) as new:
        first = owner_of(data)
        old.exit()
        wait_for(lambda: has_other_owner(data, first), "another owner")
        shutil.rmtree(old_files)
        new.backup(tmp_path / "backup")


def test_both_kinds_share_a_directory(tmp_path):
    """Each kind attaches to the other's owner, and takes over from it."""
    with shared(tmp_path) as first, client(tmp_path) as second:
        second.put("a", "1")
        assert first.is_owner
        first.close()
        second.put("b", "2")
        with shared(tmp_path, call_timeout_s=120) as third:
            assert not third.is_owner
            second.close()
            assert third.count(prefix="") == 2
            assert third.is_owner


HOLD = (
    '(lock := revstore.recipes.Lock(store, "lock", ttl_s=2).take())',
    '(entered := revstore.recipes.Queue(store, "jobs", ttl_s=2).take().__enter__())',
    '(taken := revstore.recipes.Queue(store, "jobs", ttl_s=3).take())',
)


def test_holder_keeps_its_claims_until_it_dies(tmp_path):
    """Like a long C call, a freeze stops its own renewals."""
    with client(tmp_path) as store, other_client(tmp_path) as holder:
        queue, lock = Queue(store, "jobs"), Lock(store, "lock")
        queue.put("entered")
        queue.put("taken")
        for expression in HOLD:
            assert holder.evaluate(f"{expression} is not None")
        holder.freeze()
        # This lease is the longest, so the others would have expired before it.
        with queue.take() as job:
            assert job.value == b"taken"
        assert not lock.acquire(timeout_s=0)
        holder.kill()
        with lock, queue.take() as job:
            assert job.value == b"entered"


def test_released_lease_is_no_longer_renewed(tmp_path):
    """The next lease can use its slot."""
    files = SharedFiles(tmp_path)
    with client(tmp_path) as store:
        first, second = (store.lease(60, keep=True) for _ in range(2))
        first.release()
        assert client_files.kept_leases(files) == {second.id}
        third = store.lease(60, keep=True)
        assert client_files.kept_leases(files) == {second.id, third.id}
