"""Kernels and their Python twins name each other (docs/design/kernels.md)."""

import ast
import re
from functools import cache

from tests.support.repository import REPOSITORY, packages, tracked
from tests.tidy.files import source_files

KERNEL_LINE = re.compile(r"Kernel: ``([\w.]+)``\s+\(([\w/.]+)\)\.")
DEFINITION = re.compile(
    r"^(?P<internal>@cython\.internal\n)?(?P<indent> *)"
    r"(?P<kind>cdef class|c?p?def) (?:[\w*]+ )*(?P<name>\w+)(?:\(.*?)?:\n"
    r'(?: +"""(?P<docstring>.*?)""")?',
    re.MULTILINE | re.DOTALL,
)
WITHOUT_TWIN = ("spans_kernel.", "history_kernel.Hints", "bell_kernel.")
"""A module for tests, and a cache and a busy wait that Python does without."""


def kernel_files():
    return [path for path in tracked() if path.suffix == ".pyx"]


def kernel_definitions():
    """Yield the full name and the match of each function, class and method."""
    for path in kernel_files():
        outer = path.stem
        for found in DEFINITION.finditer(path.read_text()):
            if found["indent"]:
                yield f"{outer}.{found['name']}", found
            else:
                outer = f"{path.stem}.{found['name']}"
                yield outer, found


def named_by_kernels():
    """Return (kernel function, Python function) for each name after "Python:"."""
    pairs = set()
    for name, found in kernel_definitions():
        _, _, twins = (found["docstring"] or "").partition("Python: ")
        pairs.update((name, twin) for twin in re.findall(r"``([\w.]+)``", twins))
    return pairs


def docstrings(parent, prefix):
    for node in parent.body:
        if isinstance(node, ast.FunctionDef | ast.ClassDef):
            name = f"{prefix}.{node.name}"
            yield name, ast.get_docstring(node) or ""
            yield from docstrings(node, name)


@cache
def named_by_python():
    """Return the test of each (kernel function, Python function)."""
    return {
        (kernel, name): test
        for path in source_files()
        if "Kernel: " in (text := path.read_text())
        for name, docstring in docstrings(ast.parse(text), path.stem)
        for kernel, test in KERNEL_LINE.findall(docstring)
    }


def test_twins_name_each_other():
    """Renaming or removing either one breaks the pair."""
    assert named_by_kernels() == set(named_by_python())


def test_named_comparisons_exist():
    """The test in each "Kernel:" line is a file."""
    tests = set(named_by_python().values())
    assert not [test for test in tests if not (REPOSITORY / test).is_file()]


def test_whatever_python_can_call_has_a_twin():
    """A class may name one itself, or in its methods."""
    paired = {".".join(kernel.split(".")[:2]) for kernel, _ in named_by_kernels()}
    visible = {
        name
        for name, found in kernel_definitions()
        if not found["indent"] and not found["internal"] and found["kind"] != "cdef"
    }
    assert visible
    assert not [name for name in visible - paired if not name.startswith(WITHOUT_TWIN)]


def marked_names(kernel):
    """Return the private names with a "Used by" comment beside or above them."""
    mark = rf"# Used by .*\b{kernel.stem}\b.*"
    name = r" *(?:def |self\.)?(_\w+)"
    package = next(path for path in packages() if kernel.is_relative_to(path))
    text = "".join(path.read_text() for path in package.rglob("*.py"))
    beside = re.findall(rf"^{name}.*{mark}", text, re.MULTILINE)
    above = re.findall(rf"^ *{mark}\n{name}", text, re.MULTILINE)
    return {*beside, *above}


def test_private_names_that_kernels_use_are_marked():
    """Neither mypy nor an editor's renaming sees these uses."""
    for path in kernel_files():
        code = re.sub(r"``.*?``", "", path.read_text())
        used = set(re.findall(r"(?:\.|import |, )(_[a-zA-Z]\w*)", code))
        assert used == marked_names(path), path.name


def test_cimports_are_explicit():
    """cython-lint lets a star pass."""
    paths = [path for path in tracked() if path.suffix in (".pyx", ".pxd")]
    assert not [path.name for path in paths if "import *" in path.read_text()]
