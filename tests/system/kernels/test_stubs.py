"""Each kernel has a stub beside it, with the same names and parameters."""

import ast
import inspect
import re
from importlib import import_module
from pathlib import Path

import pytest

from tests.support.kernels import needs_kernels
from tests.support.repository import packages, tracked

SOURCES = [path for path in tracked() if path.suffix == ".pyx"]


def declared(parent):
    """Map the public names in a stub, or in one of its classes, to their nodes."""
    nodes = {}
    for node in parent.body:
        match node:
            case (
                ast.FunctionDef(name=name)
                | ast.ClassDef(name=name)
                | ast.AnnAssign(target=ast.Name(id=name))
                | ast.Assign(targets=[ast.Name(id=name)])
            ):
                nodes[name] = node
    return public(nodes)


def public(members):
    return {name: value for name, value in members.items() if not name.startswith("_")}


def parameters(function):
    return [argument.arg for argument in function.args.args]


def check_members(nodes, members, source):
    assert set(nodes) == set(members)
    for name, member in members.items():
        if inspect.isclass(member):
            check_members(declared(nodes[name]), public(vars(member)), source)
            check_constructor(nodes[name], source)
        elif callable(member):
            assert parameters(nodes[name]) == list(inspect.signature(member).parameters)


def check_constructor(node, source):
    """A compiled class has no signature, so this reads it from the source."""
    body = re.search(rf"cdef class {node.name}:\n((?: .*\n|\n)*)", source)[1]
    found = re.search(r"__cinit__\(\s*self([^)]*\))", body)
    actual = re.findall(r"(\w+)(?: not None)?\s*[,)]", found[1]) if found else []
    stubs = [each for each in node.body if getattr(each, "name", "") == "__new__"]
    assert (parameters(stubs[0])[1:] if stubs else []) == actual


@needs_kernels
@pytest.mark.parametrize("source", SOURCES, ids=lambda path: path.stem)
def test_stub_matches_the_compiled_module(source):
    """The stub is read from the installation, so a wheel must ship it."""
    package = next(path for path in packages() if source.is_relative_to(path))
    parts = source.relative_to(package.parent).with_suffix("").parts
    module = import_module(".".join(parts))
    stub = Path(module.__file__).with_name(f"{source.stem}.pyi")
    nodes = declared(ast.parse(stub.read_text()))
    if code := nodes.pop("Code", None):
        assert set(declared(code)) == set(nodes)
    members = {
        name: value
        for name, value in public(vars(module)).items()
        if getattr(value, "__module__", None) == module.__name__
    }
    check_members(nodes, members, source.read_text())
