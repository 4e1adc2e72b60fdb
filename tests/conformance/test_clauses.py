"""Every clause has a check, and every check names its clauses."""

from __future__ import annotations

import pkgutil
import re
from importlib import import_module

import pytest

from revstore.plugin.kinds import KINDS
from revstore.plugin.sources import BUILTIN
from revstore_conformance import table
from revstore_conformance.causes import CAUSES
from revstore_conformance.checks import parse_docstring
from revstore_conformance.harness import (
    clause_texts,
    collect_checks,
    load_suite,
    short_name,
)
from tests.support.manual import page, section

PAGE = "reference/conformance.md"


@pytest.mark.parametrize(
    "kind", [*KINDS, "policy", "authenticator", "layer", "listener"]
)
def test_clauses_have_checks_and_causes(kind: str) -> None:
    """Every clause has at least one check and a documented common cause of failure."""
    suite = load_suite(kind)
    tested = {number for check in suite.CHECKS for number in parse_docstring(check)[0]}
    assert (
        tested | {suite.HARNESS.hang_clause} == set(clause_texts(kind)) <= set(CAUSES)
    )


@pytest.mark.parametrize(
    "kind", [*KINDS, "policy", "authenticator", "layer", "listener"]
)
def test_all_checks_are_run(kind: str) -> None:
    """Every ``check_`` function is in the suite once and states its requirement."""
    package, checks = (
        import_module(f"revstore_conformance.{kind}"),
        load_suite(kind).CHECKS,
    )
    names = {info.name for info in pkgutil.iter_modules(package.__path__)}
    modules = [import_module(f".{n}", package.__name__) for n in names - {"simulated"}]
    assert set(collect_checks(*modules)) == set(checks)
    assert len(set(map(short_name, checks))) == len(checks)
    assert all(parse_docstring(check)[1] for check in checks)


def test_verdict_table_is_complete() -> None:
    """The table is current; regenerate it with ``revstore_conformance.table``."""
    text = section(PAGE, "Verdicts of the built-in plugins")
    cells = re.findall(r"^\| ([A-Z]-\d\d) \| (.*) \|$", text, re.MULTILINE)
    kinds = [kind for kind, _ in BUILTIN.values()]
    expected = {n: kinds.count(kind) for kind in KINDS for n in clause_texts(kind)}
    assert {number: len(row.split(" | ")) for number, row in cells} == expected
    assert {cell for _, row in cells for cell in row.split(" | ")} == {"pass", "-"}


def test_regenerating_the_verdicts_keeps_the_rest_of_the_page(monkeypatch) -> None:
    """Only the tables are replaced."""
    monkeypatch.setattr(table, "section", lambda kind: f"TABLE OF {kind}")
    prose = page(PAGE).partition("### Backend")[0]
    regenerated = table.with_verdicts(page(PAGE))
    assert regenerated.startswith(f"{prose}TABLE OF backend\n\n")
    assert "| pass |" not in regenerated
