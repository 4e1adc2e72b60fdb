"""Runs the conformance suite from pytest."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

from revstore.plugin.kinds import ALL_KINDS
from revstore.plugin.listing import LISTENER
from revstore_conformance.checks import run_check
from revstore_conformance.harness import Check, Subject, find
from revstore_conformance.verdict import Verdict

_PACKAGES = {f"revstore_conformance.{kind}" for kind in (*ALL_KINDS, LISTENER)}
pytest.register_assert_rewrite(*(_PACKAGES - sys.modules.keys()))


def conformance_test(
    plugin: str | Subject, *, options: Mapping[str, Any] | None = None, **settings: Any
) -> Callable[..., None]:
    """Return a pytest test that has one case per check::

        test_mykv = conformance_test("mykv")

    ``options`` go to the plugin; ``quick``, ``seed`` and ``call_timeout_s`` work like the
    flags of ``revstore conformance run``. Unsupported checks are skipped, and checks that cannot
    run on this system fail. Raises the same errors as ``find``.
    """
    if isinstance(plugin, str):
        plugin = find(plugin, options=options or {}, **settings)
    checks = plugin.checks()

    @pytest.mark.parametrize("check", checks.values(), ids=list(checks))
    def test(check: Check, tmp_path: Path) -> None:
        with plugin.harness(tmp_path) as harness:
            outcome = run_check(check, harness, reraise=True)
        if outcome.verdict is Verdict.UNSUPPORTED:
            pytest.skip(outcome.reason)
        if outcome.verdict is Verdict.NOT_RUN:
            text = f"{', '.join(outcome.clauses)}: {outcome.requirement}"
            pytest.fail(f"INCOMPLETE, not run: {outcome.reason}\n{text}", pytrace=False)

    test.__doc__ = f"The {plugin.name!r} {plugin.kind} satisfies its contract."
    return test
