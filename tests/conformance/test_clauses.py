"""Each clause of a contract has a check, and each check names its clauses."""

from __future__ import annotations

import pkgutil
import re
from importlib import import_module
from pathlib import Path

import pytest

import revstore_conformance
from revstore.plugin.kinds import KINDS
from revstore.plugin.sources import BUILTIN
from revstore_conformance.causes import CAUSES
from revstore_conformance.explain import clauses_of, requirement_of
from revstore_conformance.harness import clause_texts, short_name

PAGE = Path(__file__).resolve().parents[2] / "docs/plugins/conformance.md"


@pytest.mark.parametrize("kind", KINDS)
def test_clauses_have_checks_and_causes(kind: str) -> None:
    """Every clause has at least one check and a usual cause of failures."""
    suite = import_module(f"revstore_conformance.{kind}.suite")
    texts = clause_texts(kind)
    tested = {number for check in suite.CHECKS for number in clauses_of(check)}
    assert tested | {suite.Harness.return_clause} == set(texts)
    assert set(texts) <= set(CAUSES)


@pytest.mark.parametrize("kind", KINDS)
def test_all_checks_are_run(kind: str) -> None:
    """Every ``check_`` function is part of the suite, exactly once."""
    suite = import_module(f"revstore_conformance.{kind}.suite")
    assert len({short_name(check) for check in suite.CHECKS}) == len(suite.CHECKS)
    assert all(clauses_of(check) and requirement_of(check) for check in suite.CHECKS)
    folder = Path(revstore_conformance.__file__).parent / kind
    defined = {
        short_name(function)
        for module in pkgutil.iter_modules([str(folder)])
        for name, function in vars(
            import_module(f"revstore_conformance.{kind}.{module.name}")
        ).items()
        if name.startswith("check_") and "harness" not in module.name
    }
    replaced = {short_name(check) for check in getattr(suite, "REPLACED", ())}
    assert defined - replaced == {short_name(check) for check in suite.CHECKS}


def test_verdict_table_is_complete() -> None:
    """Otherwise run ``python -m revstore_conformance.table`` (see there)."""
    text = PAGE.read_text("utf-8")
    cells = re.findall(r"^\| ([A-Z]-\d\d) \| (.*) \|$", text, re.MULTILINE)
    kinds = [kind for kind, _ in BUILTIN.values()]
    expected = {n: kinds.count(kind) for kind in KINDS for n in clause_texts(kind)}
    assert {number: len(row.split(" | ")) for number, row in cells} == expected
    assert {cell for _, row in cells for cell in row.split(" | ")} == {"pass", "-"}
