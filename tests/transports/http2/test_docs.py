"""The tables and the example in docs/design/http2.md match the code."""

from __future__ import annotations

import re
from pathlib import Path

import revstore_http2
from revstore_http2.limits import Limits
from tests.support.repository import REPOSITORY

TEXT = (REPOSITORY / "docs/design/http2.md").read_text()


def test_example_runs() -> None:
    """The documented example runs without errors."""
    (example,) = re.findall(r"```python\n(.*?)```", TEXT, re.DOTALL)
    exec(compile(example, "docs/design/http2.md", "exec"), {})


def test_documented_limits() -> None:
    """Every documented limit exists and has the stated default."""
    limits = Limits()
    documented = re.findall(r"`([a-z_]+)` ([0-9.]+)", TEXT)
    assert len(documented) > 20
    for name, value in documented:
        assert float(value) == getattr(limits, name), name


def test_all_modules_are_documented() -> None:
    """The file table lists every module in the package."""
    directory = Path(revstore_http2.__file__).parent
    modules = {path.name for path in directory.glob("*.py")} - {"__init__.py"}
    documented = set(re.findall(r"`([a-z0-9_]+\.py)`", TEXT))
    assert modules == documented
