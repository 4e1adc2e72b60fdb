"""No suspended client keeps an owner from starting, and no stuck owner holds up ``open``."""

import os
import signal
from contextlib import suppress
from types import SimpleNamespace

import pytest

import revstore
from revstore.common.platform import try_lock
from revstore.errors import Unavailable
from revstore_library.client.shared_files import SharedFiles, is_locked
from revstore_library.embedded import store_thread
from revstore_library.embedded.sharing import client_shell, launch
from revstore_library.embedded.sharing.client_files import ClientFile
from tests.plugins.library.sharing.opening import (
    client,
    has_other_owner,
    owner_of,
    run_first_in_owner,
    shared,
)
from tests.support.process import wait_for

pytestmark = pytest.mark.slow

BEFORE_OPENING = """
import mmap, signal, time
from revstore_library.embedded.sharing.shell import SharedShell
def delay():
    {code}
open_member = SharedShell._open_member
SharedShell._open_member = lambda self: (delay(), open_member(self))[1]"""


@pytest.mark.parametrize(
    ("name", "is_shared"), [("beacon", True), ("process", True), ("process", False)]
)
def test_a_suspended_client_blocks_no_owner(tmp_path, monkeypatch, name, is_shared):
    """It has a shared lock while it looks for one, an exclusive one while it starts one."""
    monkeypatch.setattr(client_shell, "START_S", 0.1)
    files = SharedFiles(tmp_path)
    files.folder.mkdir()
    with getattr(files, name).open("ab") as file:
        assert try_lock(file.fileno(), shared=is_shared)
        suspended = ClientFile(files)
        with client(tmp_path) as store:
            suspended.leave()
            store.put("a", "1")
            assert is_locked(files.beacon)
            assert is_locked(files.process)
        with revstore.open(tmp_path) as store:
            assert store.count() == 1


def test_clients_never_lock_the_owners_file(tmp_path, monkeypatch):
    """A lock on it, if only for a test, could keep the next owner out."""
    tested = set()
    monkeypatch.setattr(
        client_shell, "is_locked", lambda path: tested.add(path.name) or is_locked(path)
    )
    with client(tmp_path) as store:
        first = owner_of(tmp_path)
        first.kill()
        wait_for(lambda: has_other_owner(tmp_path, first), "another owner")
        store.put("a", "1")
    assert tested == {"beacon", "process"}


def test_an_owner_without_a_beacon_is_recognized(tmp_path, monkeypatch):
    """It had no room for one, and its neighbours must not start process after process."""
    launches = []
    monkeypatch.setattr(client_shell, "launch", lambda *args: launches.append(args))
    with shared(tmp_path):
        SharedFiles(tmp_path).beacon.unlink()
        with client(tmp_path) as store:
            store.put("a", "1")
    assert not launches


@pytest.mark.parametrize(
    "code", ["os.kill(os.getpid(), signal.SIGSTOP)", "time.sleep(999)", "while 1: pass"]
)
def test_open_gives_up_on_a_stuck_owner(tmp_path, monkeypatch, code):
    """The owner is suspended, waits, or spins."""
    data, pid_file = tmp_path / "data", tmp_path / "pid"
    note_pid = f"open({f'{pid_file}'!r}, 'w').write(str(os.getpid()))"
    run_first_in_owner(monkeypatch, note_pid + BEFORE_OPENING.format(code=code))
    monkeypatch.setattr(launch, "LOAD_S", 1.0)
    monkeypatch.setattr(client_shell, "EXIT_WAIT_S", 999)
    try:
        with pytest.raises(Unavailable, match="raise timeout_s"):
            revstore.open(data, shared="process", call_timeout_s=0.1)
    finally:
        wait_for(lambda: pid_file.exists() and pid_file.read_text(), "the owner's pid")
        with suppress(ProcessLookupError):
            os.kill(int(pid_file.read_text()), signal.SIGKILL)


def test_open_waits_for_an_owner_that_works(tmp_path, monkeypatch):
    """A replay or a conversion may take much longer than any timeout."""
    gate = tmp_path / "gate"
    work = f"while not os.path.exists({f'{gate}'!r}): mmap.mmap(-1, 1 << 20).write(bytes(1 << 20)); time.sleep(0.01)"
    run_first_in_owner(monkeypatch, BEFORE_OPENING.format(code=work))
    is_done = launch.Launch.is_done
    clock = SimpleNamespace(now_s=0.0)
    clock.now = lambda: clock.now_s
    monkeypatch.setattr(store_thread, "MonotonicClock", lambda: clock)

    def open_gate_after_some_reports(started):
        """Each report takes most of the timeout."""
        result = is_done(started)
        reports = started._output.count(launch.PROGRESS_MARK)
        started.due_at, clock.now_s = 0, 100.0 * min(reports, 4)
        if reports >= 4:
            gate.touch()
        return result

    monkeypatch.setattr(launch.Launch, "is_done", open_gate_after_some_reports)
    with client(tmp_path / "data") as store:
        store.put("a", "1")
