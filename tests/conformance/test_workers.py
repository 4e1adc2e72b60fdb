"""A conformance run ends with its workers, whatever the plugin does to them."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.support.process import REVSTORE, wait_for

from revstore_conformance import cli

PLUGIN = """
import os, time
from pathlib import Path
from revstore.hookspecs import BackendPlugin, hookimpl
from revstore_memory.backend import MemoryBackend
from revstore_memory.plugin import CAPABILITIES

def daemon():
    if os.fork() == 0:
        os.setsid()
        os.read(0, 1)  # It keeps the worker's descriptors until the run closes them.
        os._exit(0)

def hang():
    Path("new").write_text(str(os.getpid()))
    Path("new").rename("pid")
    while True:
        time.sleep(1)

def make(directory, keyspaces, options):
    {on_open}
    return MemoryBackend(keyspaces)

@hookimpl
def revstore_register_backend(register):
    register(BackendPlugin(name="odd", summary="", capabilities=CAPABILITIES, factory=make))

if "PYTEST_DISABLE_PLUGIN_AUTOLOAD" in os.environ:
    {in_worker}
"""
RUN = [REVSTORE, "conformance", "run", "odd", "--check", "order_within_a_batch"]

pytestmark = pytest.mark.slow


def start(path, *flags, on_open="pass", in_worker="pass"):
    """Install the plugin into ``path``, and start a run of one check."""
    (path / "odd.py").write_text(PLUGIN.format(on_open=on_open, in_worker=in_worker))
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


def test_sigterm_leaves_nothing_behind(tmp_path):
    """The hung worker ends, and its files are deleted."""
    run = start(tmp_path, on_open="hang()")
    wait_for(Path(tmp_path, "pid").exists, "the worker")
    run.terminate()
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
