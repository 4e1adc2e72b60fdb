"""Test folders share helpers only through ``tests/support`` (docs/design/testing.md)."""

import ast
import re
from functools import cache

from tests.support.repository import relative
from tests.tidy.files import python_files

# Parsing only these statements is much quicker than parsing every file.
IMPORT = re.compile(r"^ *((?:from|import) tests\b[^(\n]*(?:\([^)]*\))?)", re.MULTILINE)


@cache
def modules():
    """Return the path of each module under ``tests``, by its name."""
    return {
        relative(path).removesuffix(".py").replace("/", "."): path
        for path in python_files()
        if relative(path).startswith("tests/")
    }


def imported_by(statement):
    node = ast.parse(statement).body[0]
    if isinstance(node, ast.Import):
        return {alias.name for alias in node.names}
    names = (f"{node.module}.{alias.name}" for alias in node.names)
    return {name if name in modules() else node.module for name in names}


@cache
def imports():
    """Return (importer, imported module) for each import within ``tests``."""
    pairs = [
        (name, imported)
        for name, path in modules().items()
        for statement in IMPORT.findall(path.read_text())
        for imported in imported_by(statement)
    ]
    assert pairs
    return pairs


@cache
def packages_with_tests():
    return {name.partition(".test_")[0] for name in modules() if ".test_" in name}


def folder_of(module):
    """Return the module's folder if that holds tests, or else its group."""
    parts = module.split(".")
    folders = (".".join(parts[:depth]) for depth in range(3, len(parts) + 1))
    return next(
        filter(packages_with_tests().__contains__, folders), ".".join(parts[:2])
    )


def may_import(importer, imported):
    allowed = {folder_of(importer), "tests.support"}
    if folder_of(importer) != "tests.support":
        allowed.add("tests.tools")
    return folder_of(imported) in allowed


def test_nothing_imports_a_test_or_a_conftest():
    """What two modules need belongs in a helper module."""
    offenders = [
        (importer, imported)
        for importer, imported in imports()
        if ".test_" in imported or imported.endswith(".conftest")
    ]
    assert not offenders, offenders


def test_no_folder_imports_from_another():
    """What two folders need belongs in ``tests/support``, which imports from none."""
    offenders = [pair for pair in imports() if not may_import(*pair)]
    assert not offenders, offenders
