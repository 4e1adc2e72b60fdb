"""Programs that PyInstaller has bundled."""

import os
from importlib import metadata
from pathlib import Path

import pytest

from revstore.common import kernels
from tests.support.plugins.sqlite_plugin import sqlite_python_path
from tests.support.programs import run_program, run_python

PROGRAM = """
import os, revstore
from revstore.common import kernels

for backend in "lmdb", "rocksdb", "memory", "sqlite":
    archive = f"file://{os.getcwd()}/{backend}.archive"
    with revstore.open(backend, backend=backend, shared=True, archive=archive) as store:
        with revstore.connect(f"shared://{backend}") as client:
            with revstore.recipes.Lock(client, "lock"):
                client.put("key", "value")
        store.sync()
        store.backup(f"{backend}.db")
        assert store.get("key").value == b"value"
revstore.connect("unix://absent", wait=False).close()
print(kernels.status())
"""
UNUSED = "pyarrow numpy matplotlib IPython pytest hypothesis mypy setuptools rich"


def test_hook_is_registered():
    """PyInstaller finds it without an option."""
    (entry,) = metadata.distribution("revstore").entry_points.select(
        group="pyinstaller40"
    )
    (directory,) = entry.load()()
    assert Path(directory, "hook-revstore.py").is_file()


@pytest.mark.slow
def test_bundle_has_all_plugins(tmp_path, long_run):
    """That includes another distribution's, and the kernels."""
    if not long_run:
        pytest.skip("needs --long")
    (tmp_path / "app.py").write_text(PROGRAM)
    path = sqlite_python_path(tmp_path / "site")
    environment = os.environ | {
        "PYTHONPATH": path,
        "PYINSTALLER_CONFIG_DIR": f"{tmp_path}",
    }
    excluded = [f"--exclude-module={name}" for name in UNUSED.split()]
    run_python("-m", "PyInstaller", "app.py", *excluded, cwd=tmp_path, env=environment)
    assert run_program("dist/app/app", cwd=tmp_path).strip() == kernels.status()
