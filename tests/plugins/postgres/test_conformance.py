"""The plugin satisfies its contract on a real PostgreSQL."""

from __future__ import annotations

from inspect import signature
from pathlib import Path

import pytest

from revstore_conformance.checks import run_check
from revstore_conformance.harness import find
from revstore_conformance.verdict import Verdict
from revstore_postgres.temporary import LocalServer


@pytest.mark.slow
def test_conformance(database: LocalServer, tmp_path: Path, long_run: bool) -> None:
    """All checks for external logs pass, and so does the run in real members."""
    subject = find("postgres", options={"url": database.url}, quick=not long_run)
    passed = []
    for name, check in subject.checks().items():
        with subject.harness(tmp_path / name) as harness:
            outcome = run_check(check, harness, reraise=True)
        passed += [name] * (outcome.verdict is Verdict.PASS)
    checks = subject.checks().items()
    external = [
        name for name, check in checks if "service" in signature(check).parameters
    ]
    assert set(passed) == {*external, "c30_works_in_members"}
    declared = {"c07", "c08", "c14", "c15", "c17", "c19", "c28", "c32", "c33"}
    assert declared <= {name[:3] for name in passed}
