"""The guide to controllers works as typed, and its controller survives failures."""

import os
import re
import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from revstore.recipes import Election
from tests.support.faults.faulty_cluster import KINDS, faulty_cluster
from tests.support.manual import BLOCK, follow, opening, section
from tests.support.process import LoggingProcess, wait_for
from tests.support.programs import run_python
from tests.support.repository import REPOSITORY

PAGE = "controllers.md"
CONTROLLER = REPOSITORY / "examples/controller.py"


def program(text):
    ((_, _, code),) = BLOCK.findall(text)
    return code


@pytest.fixture
def folder(tmp_path):
    shutil.copy(CONTROLLER, tmp_path)
    return tmp_path


def test_page_shows_the_example():
    """The page's code is the file's, without its ``main``."""
    shown = program(opening(PAGE))
    assert shown in CONTROLLER.read_text().replace("import sys\n", "").replace(
        "import asyncio\n", ""
    )


@pytest.mark.slow
def test_its_test_passes(folder):
    """The controller runs embedded, with the fixtures of ``revstore.testing``."""
    (folder / "test_controller.py").write_text(program(section(PAGE, "Test it")))
    assert "1 passed" in run_python("-m", "pytest", "-W", "error", cwd=folder)


@pytest.mark.slow
def test_without_asyncio(revstore_store, revstore_expire_leases):
    """Changed as the page says, it ends its loop with each term, and leads again."""
    code = re.sub(r"async |await |(aio\.)?Async", "", program(opening(PAGE)))
    first = "state = mirror.snapshot()"
    names = {"Store": object}
    exec(code.replace(first, f"leadership.on_lost(mirror.close); {first}"), names)
    store = revstore_store
    with ThreadPoolExecutor() as pool, store:
        controller = pool.submit(names["control"], store, "ada")
        for key in ("app/jobs/first", "app/jobs/second"):
            revstore_expire_leases(store)
            store.put(key, "")
            wait_for(lambda key=key: store.get(key).value, key)
    controller.result()


@pytest.mark.slow
@pytest.mark.long
def test_types(folder):
    """The controller and its test pass pyright's strict mode."""
    (folder / "test_controller.py").write_text(program(section(PAGE, "Test it")))
    (folder / "pyrightconfig.json").write_text('{"typeCheckingMode": "strict"}')
    run_python("-m", "pyright", "--pythonpath", sys.executable, "-p", str(folder))


@pytest.mark.slow
@pytest.mark.long
def test_commands(folder):
    """Grace takes over the job, embedded and on three members."""
    cluster = opening("clusters.md") + section(PAGE, "Run it on three members")
    follow(section(PAGE, "Run it embedded") + cluster, folder)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_survives_failures(tmp_path, kind):
    """All jobs return to live workers after each failure that the page lists."""
    with ExitStack() as stack:
        cluster = stack.enter_context(faulty_cluster(tmp_path, kind))
        app = stack.enter_context(cluster.connect()).namespace("app/")
        live = {}
        for name in ("ada", "grace", "edsger"):
            command = [sys.executable, str(CONTROLLER), ",".join(cluster.urls), name]
            process = LoggingProcess(command, tmp_path / f"{name}.log", None)
            live[name.encode()] = stack.enter_context(process)
            process.spawn()

        def is_settled():
            assert all(process.returncode is None for process in live.values())
            workers = {pair.value for pair in app.range(prefix="workers/")}
            owners = {pair.value for pair in app.range(prefix="jobs/")}
            return workers == live.keys() >= owners

        def schedule(job):
            """Return the leader's name, once it has dealt with a new job."""
            app.put(f"jobs/{job}", "")
            wait_for(is_settled, job, poll_s=0.1)
            return wait_for(Election(app, "leader").leader, "a leader").value

        schedule("start")
        backup = cluster.backup()
        with cluster.killed(cluster.leader()):
            cluster.leader()
            live.pop(schedule("without the store's leader")).kill()
            name = schedule("without the leading controller")
        paused = live.pop(name)
        os.kill(paused.pid, signal.SIGSTOP)
        schedule("during a pause")
        os.kill(paused.pid, signal.SIGCONT)
        live[name] = paused
        schedule("after a pause")
        cluster.restore(backup)
        schedule("after a restore")
