"""Earlier releases, as programs that can run beside this one."""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path

import pytest

from tests.support.process import REVSTORE, run_command
from tests.support.repository import REPOSITORY

RELEASE = "c8b658a0"
"""The commit of ``PREVIOUS_RELEASE``."""
OUTDATED_RELEASE = "f6a60307"
"""0.6.0, the newest release that may not run beside this one."""
BEFORE_DEPLOYMENTS = "e396f682"
"""0.5.0, the last release that records neither its deployment nor a forced recovery."""
BEFORE_LAYERS = "c8b658a0"
"""0.7.0, the last release without layers."""
BEFORE_JUMPS = "c8b658a0"
"""0.7.0, the last release whose revision does not jump after a restore."""
LEGACY_RELEASE = "c02c13a8"
"""0.4.0, the last release that applies log entries by the legacy rules."""
ROOTS = ("core", "plugins", "backends", "transports", "conformance")
FIND_PACKAGES = (
    "import importlib.util, sys\n"
    "for name in sys.argv[1:]: print(importlib.util.find_spec(name).origin)"
)


def release(commit: str, source: Path) -> list[str]:
    """Unpack a release into ``source``, and return a command that runs it.

    It runs without the kernels, which are not compiled there. ``REVSTORE_PREVIOUS`` can
    name an installed program for the last release.
    """
    if commit == RELEASE and (program := os.environ.get("REVSTORE_PREVIOUS")):
        return [program]
    unpack(commit, source, *ROOTS)
    packages = _packages(source)
    path = os.pathsep.join(sorted({f"{package.parents[1]}" for package in packages}))
    prefix = ["env", f"PYTHONPATH={path}"]
    # If the installed packages came first, a test would compare them with themselves.
    names = [package.parent.name for package in packages]
    found = run_command(*prefix, sys.executable, "-c", FIND_PACKAGES, *names)
    assert "revstore" in names
    assert found.splitlines() == list(map(str, packages))
    return [*prefix, REVSTORE]


def _packages(source: Path) -> list[Path]:
    """Return each top-level package's ``__init__.py``; ``plugins`` may have groups."""
    markers = [*source.glob("*/*/__init__.py"), *source.glob("plugins/*/*/__init__.py")]
    return sorted(m for m in markers if not (m.parents[1] / "__init__.py").exists())


def unpack(commit: str, target: Path, *paths: str) -> None:
    """Copy some paths of a release into ``target``, or skip the test."""
    command = ["git", "archive", commit, *paths]
    result = subprocess.run(command, cwd=REPOSITORY, capture_output=True, check=False)
    if result.returncode:
        pytest.skip(f"the repository does not have {commit}; fetch its history")
    with tarfile.open(fileobj=BytesIO(result.stdout)) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # Since 3.11.4.
        tar.extractall(target)
