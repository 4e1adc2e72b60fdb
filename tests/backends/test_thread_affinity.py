"""The SQLite template works with its thread checks on, if it follows the tutorial."""

import os
import re
import sys

import pytest

from revstore.cli.new_plugin import make_repository
from tests.support.plugins.distributions import Site
from tests.support.process import REVSTORE, run_command
from tests.support.repository import REPOSITORY

PROGRAM = """
import sys, threading, revstore

store = revstore.open(sys.argv[1], backend="bound")

def work():
    threading.main_thread().join()
    print(store.get("a") is not None)
    store.put(sys.argv[2], "value")
    store.sync()

threading.Thread(target=work).start()
sys.stderr = sys.stdout
"""

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def plugin(tmp_path, monkeypatch):
    page = (REPOSITORY / "docs/plugins/writing.md").read_text()
    (advice,) = re.findall(r"add `(.*?)` to your backend's class", page)
    source = make_repository("backend", "bound", tmp_path) / "src"
    file = source / "revstore_bound/backend.py"
    code = file.read_text().replace("check_same_thread=False", "check_same_thread=True")
    assert "check_same_thread=True" in code
    file.write_text(code.replace("(EngineBackend):", f"(EngineBackend):\n    {advice}"))
    Site(source).distribution("revstore-bound", {"bound": "revstore_bound.plugin"})
    monkeypatch.setenv("PYTHONPATH", str(source), prepend=os.pathsep)


def test_store_outlives_the_main_thread(tmp_path):
    """It reads and writes after the main thread has ended, and closes without a word."""
    command = sys.executable, "-c", PROGRAM, str(tmp_path / "data")
    assert [run_command(*command, key) for key in "ab"] == ["False\n", "True\n"]


@pytest.mark.long
def test_suite_passes():
    """That includes the checks for leaked threads and for forks."""
    run_command(REVSTORE, "conformance", "run", "bound", "--quick")
