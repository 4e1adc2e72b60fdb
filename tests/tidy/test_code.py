"""Automated code style checks."""

from __future__ import annotations

import ast
import gc
import re
from collections.abc import Iterable
from pathlib import Path

import pytest

from revstore.common.logs import logger_name
from tests.support.repository import REPOSITORY, relative
from tests.tidy.files import python_files, source_files, tree


@pytest.fixture(scope="module", autouse=True)
def keep_trees_from_the_collector():
    """Scanning the cached syntax trees for cycles takes longer than parsing them."""
    gc.disable()
    yield
    tree.cache_clear()
    gc.enable()


def _functions(path: Path) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
    kinds = (ast.FunctionDef, ast.AsyncFunctionDef)
    return [node for node in ast.walk(tree(path)) if isinstance(node, kinds)]


def _grep(pattern: str, paths: Iterable[Path]) -> list[str]:
    regex = re.compile(pattern)
    return [
        f"{relative(path)}:{number}"
        for path in paths
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if regex.search(line)
    ]


def test_source_is_ascii() -> None:
    """Source files are ASCII, except for the error hierarchy diagram."""
    allowed = {"core/revstore/errors.py"}
    non_ascii = [
        relative(path)
        for path in source_files()
        if relative(path) not in allowed and not path.read_text().isascii()
    ]
    assert not non_ascii, non_ascii


def test_modules_have_docstrings() -> None:
    """Every module starts with a docstring."""
    undocumented = [
        relative(path) for path in python_files() if not ast.get_docstring(tree(path))
    ]
    assert not undocumented, undocumented


def test_tests_have_docstrings() -> None:
    """Every test has a docstring that states what it verifies."""
    undocumented = [
        f"{relative(path)}:{node.lineno} {node.name}"
        for path in python_files()
        if relative(path).startswith("tests/")
        for node in _functions(path)
        if node.name.startswith("test_") and not ast.get_docstring(node)
    ]
    assert not undocumented, undocumented


def test_no_unfinished_code() -> None:
    """No TODO, FIXME, breakpoint or NotImplementedError is left in the source."""
    markers = r"\b(TODO|FIXME|XXX|breakpoint\(|NotImplementedError)\b"
    offenders = _grep(markers, source_files())
    assert not offenders, offenders


def test_tests_do_not_sleep() -> None:
    """Tests wait for conditions, never for time to pass."""
    offenders = [
        f"{relative(path)}:{node.lineno}"
        for path in python_files()
        if relative(path).startswith("tests/") and "sleep" in path.read_text()
        # The suites there are programs that measure time, not tests.
        if path.parent.name != "benchmarks" or path.name.startswith("test_")
        for node in ast.walk(tree(path))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "time.sleep"
    ]
    assert not offenders, offenders


def test_platform_specific_calls_are_in_one_module() -> None:
    """Only ``revstore.common.platform`` uses calls that macOS or Windows lack."""
    exempt = ("conformance/", "core/revstore/common/platform.py")
    paths = [path for path in source_files() if not relative(path).startswith(exempt)]
    offenders = _grep(r"\b(fcntl|posix_fallocate)\b|\bos\.f(data)?sync\b", paths)
    assert not offenders, offenders


def test_type_ignores_are_explained() -> None:
    """Every ``type: ignore`` has an error code followed by a reason."""
    offenders = _grep(r"# type: ignore(?!\[[\w, -]+\]\s+#\s+\S)", source_files())
    assert not offenders, offenders


def test_interfaces_document_their_exceptions() -> None:
    """Every abstract interface method has a "Raises:" section."""
    undocumented = [
        f"{relative(path)}:{node.lineno} {node.name}"
        for path in source_files()
        if "revstore/interfaces/" in relative(path)
        for node in _functions(path)
        if isinstance(node, ast.FunctionDef) and not node.name.startswith("_")
        if "abstractmethod" in map(ast.unparse, node.decorator_list)
        if "Raises:" not in (ast.get_docstring(node) or "")
    ]
    assert not undocumented, undocumented


REPLICA = "plugins/revstore_member/replica/"
REPLICA_OWNERS = {
    "replica.py": {"connectivity", "lifecycle", "member_summary", "view"},
    "serving/leases.py": {"_response"},
    "serving/long_reads.py": {"_task"},
    "serving/proposals.py": {"backlog"},
    "serving/watch_budget.py": {"_task"},
    "storage/applier.py": {"_progress"},
    "storage/snapshots.py": {"_incoming"},
}
"""For each file, the objects that it owns, and so may assign to."""


def _assigned_attributes(node: ast.AST) -> list[ast.Attribute]:
    return [
        each
        for each in ast.walk(node)
        if isinstance(each, ast.Attribute) and isinstance(each.ctx, ast.Store)
    ]


def _aliases(function: ast.FunctionDef) -> dict[str, str]:
    """Return what a function's names stand for, such as ``self._view`` for ``view``."""
    aliases = {}
    if function.name == "__init__":
        for argument in function.args.args[1:] + function.args.kwonlyargs:
            aliases[argument.arg] = f"self.<{argument.arg}>"
    for node in ast.walk(function):
        if not isinstance(node, ast.Assign):
            continue
        pairs = [(node.targets[0], node.value)]
        if all(isinstance(side, ast.Tuple) for side in pairs[0]):
            pairs = zip(node.targets[0].elts, node.value.elts, strict=True)
        for target, value in pairs:
            if isinstance(target, ast.Name) and isinstance(value, ast.Attribute):
                aliases[target.id] = ast.unparse(value)
    return aliases


def _assignments_to_other_parts(path: Path) -> list[str]:
    """List the assignments to objects that a file's classes hold, but do not own."""
    owned = REPLICA_OWNERS.get(relative(path).removeprefix(REPLICA), ())
    allowed = {f"self.{name}" for name in owned}
    found = []
    for function in _functions(path):
        aliases = _aliases(function)
        for node in _assigned_attributes(function):
            first, dot, rest = ast.unparse(node.value).partition(".")
            holder = aliases.get(first, first) + dot + rest
            if holder.startswith("self.") and holder not in allowed:
                found.append(f"{relative(path)}:{node.lineno} {ast.unparse(node)}")
    return found


def test_nothing_is_wired_by_assignment() -> None:
    """A slot holds one function, so a second user would silently replace the first.

    Within the replica, each piece of state also has one owner, which alone assigns to it.
    """
    owners = re.compile(r"\b_?(replica|peering|routes|table)\b")
    offenders = [
        f"{relative(path)}:{node.lineno} {ast.unparse(node)}"
        for path in source_files()
        if relative(path).startswith("plugins/")
        for node in _assigned_attributes(tree(path))
        if owners.search(ast.unparse(node.value))
    ]
    for path in source_files():
        if relative(path).startswith(REPLICA):
            offenders += _assignments_to_other_parts(path)
    assert not offenders, offenders


def test_the_manual_lists_every_logger() -> None:
    """Programs filter by these names, so moving a module must not change them unnoticed."""
    users = [
        relative(path).partition("/")[2].replace("/", ".")
        for path in source_files()
        if _grep(r"(logs\.get|get_logger|logger_name)\(__name__", [path])
    ]
    page = (REPOSITORY / "docs/monitoring.md").read_text()
    section = page.partition("### Filter by logger")[2].partition("\n#")[0]
    listed = set(re.findall(r"`(revstore[\w.]*)`", section))
    assert listed == set(map(logger_name, users))
    assert not _grep(r"Logger\(__name__", source_files())


def test_messages_name_public_modules() -> None:
    """An error or a public docstring must not send a user to a private import."""
    private = r"revstore_library\.(store\.(codecs|recipes\.[{A-Z])|client\.admin`)"
    assert not _grep(
        rf"^(?!\s*(from|import) ).*(use|see|in) `*({private})", source_files()
    )
