"""A conformance run ends with its workers, whatever the plugin does to them."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from revstore_conformance import cli
from revstore_conformance.harness import find
from revstore_conformance.runner import Runner
from tests.support.process import REVSTORE, wait_for

PLUGIN = """
import os, signal, socket, subprocess, sys, time
from pathlib import Path
from revstore.hookspecs import API_VERSION, BackendPlugin, hookimpl
from revstore_memory.backend import MemoryBackend
from revstore_memory.declarations import CAPABILITIES

def daemon():
    run = Path(sys.argv[2])
    if os.fork() == 0:
        os.setsid()
        while run.exists():  # It keeps the worker's descriptors until the run ends.
            time.sleep(0.1)
        os._exit(0)

def hang():
    Path("new").write_text(str(os.getpid()))
    Path("new").rename("pid")
    while True:
        time.sleep(1)

def sockets():
    return [int(path.name) for path in Path("/dev/fd").iterdir() if path.is_socket()]

def stop(event, arguments):
    if event == "subprocess.Popen" and "revstore_conformance.worker" in arguments[1]:
        signal.raise_signal(signal.SIGTERM)

def make(directory, keyspaces, options):
    {on_open}
    return MemoryBackend(keyspaces)

@hookimpl
def revstore_register_backend(register):
    register(BackendPlugin(
        name="odd", summary="", api_version=API_VERSION, capabilities=CAPABILITIES, factory=make
    ))

if "PYTEST_DISABLE_PLUGIN_AUTOLOAD" in os.environ:
    {in_worker}
else:
    {in_run}
"""
RUN = [REVSTORE, "conformance", "run", "odd", "--check", "order_within_a_batch"]

pytestmark = pytest.mark.slow


def start(path, *flags, on_open="pass", in_worker="pass", in_run="pass"):
    """Install the plugin into ``path``, and start a run of one check."""
    plugin = PLUGIN.format(on_open=on_open, in_worker=in_worker, in_run=in_run)
    (path / "odd.py").write_text(plugin)
    (info := path / "odd-1.dist-info").mkdir()
    (info / "METADATA").write_text("Name: odd\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[revstore]\nodd = odd\n")
    env = os.environ | {"PYTHONPATH": str(path), "TMPDIR": str(path)}
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    return subprocess.Popen([*RUN, *flags], cwd=path, env=env, **options)


def finish(process):
    try:
        return process.communicate(timeout=60)[0]
    finally:
        process.kill()


def test_daemon_does_not_delay_the_end(tmp_path):
    """The plugin has started a process that outlives the worker."""
    run = start(tmp_path, on_open="daemon()")
    output = finish(run)
    assert run.returncode == 0, output


@pytest.mark.parametrize("when", ["on_open", "in_worker"])
def test_death_of_a_worker_fails_the_check(tmp_path, when):
    """It dies during the check, or before it has read the check's name."""
    output = finish(start(tmp_path, **{when: "os._exit(7)"}))
    assert "died unexpectedly: exit code 7" in output


@pytest.mark.parametrize("child", ["daemon()", "subprocess.Popen(['sleep', '100'])"])
def test_child_does_not_hide_the_death_of_a_worker(tmp_path, child):
    """The crash is not reported as a hang."""
    output = finish(start(tmp_path, on_open=f"{child}; os._exit(7)"))
    assert "died unexpectedly: exit code 7" in output


@pytest.mark.skipif(not hasattr(signal, "SIGRTMIN"), reason="every signal has a name")
def test_signal_without_a_name_is_reported(tmp_path):
    """Python names only the first and the last real-time signal."""
    number = signal.SIGRTMIN + 1
    output = finish(start(tmp_path, on_open=f"signal.raise_signal({number})"))
    assert f"died unexpectedly: signal {number}" in output


def test_plugin_has_an_empty_stdin(tmp_path):
    """It cannot take the names of the checks."""
    run = start(tmp_path, on_open="assert Path('/dev/stdin').read_text() == ''")
    output = finish(run)
    assert run.returncode == 0, output


def test_default_socket_timeout_does_not_reach_the_worker(tmp_path):
    """On a socket that does not block, it would take a pause for the end of the run."""
    run = start(
        tmp_path,
        in_run="socket.setdefaulttimeout(60)",
        in_worker="assert all(map(os.get_blocking, sockets())) and sockets()",
    )
    output = finish(run)
    assert run.returncode == 0, output


@pytest.mark.parametrize("on_sigint", ["default_int_handler", "SIG_IGN"])
def test_sigterm_while_a_worker_starts(tmp_path, on_sigint):
    """The run ends cleanly, also as a background job, which ignores SIGINT."""
    setup = f"signal.signal(signal.SIGINT, signal.{on_sigint}); sys.addaudithook(stop)"
    run = start(tmp_path, in_run=setup)
    output = finish(run)
    assert run.returncode == 1
    assert "error: interrupted" in output
    assert "Traceback" not in output
    assert not list(tmp_path.glob("revstore-*"))


def test_only_the_first_interrupt_ends_the_setup():
    """The setup may hang, but a second signal must not cut its cleanup short."""
    runner, raised = Runner(find("memory"), []), []
    for attempt in (1, 2):
        try:
            runner.interrupt()
        except KeyboardInterrupt:
            raised.append(attempt)
    assert raised == [1]


def test_ignored_sighup_stays_ignored(tmp_path):
    """A run under nohup outlives its terminal."""
    run = start(
        tmp_path,
        in_run="signal.signal(signal.SIGHUP, signal.SIG_IGN)",
        on_open="os.kill(os.getppid(), signal.SIGHUP)",
    )
    output = finish(run)
    assert run.returncode == 0, output


@pytest.mark.sample("15")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_signal_leaves_nothing_behind(tmp_path, number):
    """The hung worker ends, and its files are deleted."""
    listen = f"signal.signal({number}, signal.SIG_DFL)"
    run = start(tmp_path, on_open="hang()", in_run=listen)
    wait_for(Path(tmp_path, "pid").exists, "the worker")
    run.send_signal(number)
    assert "Traceback" not in finish(run)
    assert not list(tmp_path.glob("revstore-*"))
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)


def test_command_runs_in_any_thread():
    """A program calls it where no signal handler can be set."""
    arguments = ["memory", "--quick", "--check", "order_within_a_batch"]
    with ThreadPoolExecutor() as pool:
        assert pool.submit(cli.run, arguments, standalone_mode=False).result() == 0


@pytest.mark.parametrize("flag", ["--jobs=0", "--timeout=-1", "--timeout=nan"])
def test_bad_value_is_refused(tmp_path, flag):
    """It is not reported as a timeout."""
    assert f"{flag.partition('=')[0]}: must be" in finish(start(tmp_path, flag))
