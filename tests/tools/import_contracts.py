"""Two kinds of contract for import-linter, which ``pyproject.toml`` configures."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import grimp
from importlinter import Contract, ContractCheck, fields, output
from importlinter.application import contract_utils
from importlinter.contracts.layers import LayersContract

from revstore.public_names import NAMES, exports
from tests.support.repository import REPOSITORY, packages

_IMPORT = re.compile(
    r"^ *(?:from (?P<base>[\w.]+) )?c?import (?P<names>\([^)]*\)|.*)", re.MULTILINE
)
"""Cython's sources are no Python, so ``ast`` cannot find their imports."""


class Floors(LayersContract):
    """Layers in which the use of a public name is an import of its origin.

    ``revstore.public_names`` names the origins in strings, which the graph lacks.
    """

    def check(self, graph: grimp.ImportGraph, verbose: bool) -> ContractCheck:
        for importer, path in _modules(packages(), ".py"):
            for origin, line in public_names_used(path.read_text()):
                graph.add_import(
                    importer=importer,
                    imported=origin,
                    line_number=line,
                    line_contents="a public name",
                )
        return super().check(graph, verbose)


class NoCycles(Contract):
    """No module reaches itself, also not by imports in functions or for types.

    This also covers the kernels and the templates, which the graph lacks. A kernel's
    stub may name the types of its Python twin, because the two are one part.
    """

    ignore_imports = fields.SetField(subfield=fields.ImportExpressionField())

    def check(self, graph: grimp.ImportGraph, verbose: bool) -> ContractCheck:
        _add_imports_of_other_files(graph)
        # An exception that is no longer needed is an error, so the list cannot rot.
        contract_utils.remove_ignored_imports(
            graph, self.ignore_imports, contract_utils.AlertLevel.ERROR
        )
        cycles = list(_find_cycles(graph))
        return ContractCheck(kept=not cycles, metadata={"cycles": cycles})

    def render_broken_contract(self, check: ContractCheck) -> None:
        output.print("Move what both sides need into a module that imports neither.")
        for cycle in check.metadata["cycles"]:
            output.new_line()
            output.print_error(" -> ".join(cycle), bold=False)


def public_names_used(source: str) -> Iterator[tuple[str, int]]:
    """Yield the origin of each public name in some code, and the line that uses it."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom):
            module, names = node.module, [alias.name for alias in node.names]
        elif isinstance(node, ast.Attribute):
            module, names = ast.unparse(node.value), [node.attr]
        else:
            continue
        if module in NAMES:
            for public, origin, _ in exports(module):
                if public in names and origin != module:
                    yield origin, node.lineno


def _modules(folders: Iterable[Path], *suffixes: str) -> Iterator[tuple[str, Path]]:
    """Yield the files of some packages, each with the name of its module."""
    for package in folders:
        for path in package.rglob("*"):
            if path.suffix in suffixes:
                parts = path.relative_to(package.parent).with_suffix("").parts
                yield ".".join(parts).removesuffix(".__init__"), path


def _add_imports_of_other_files(graph: grimp.ImportGraph) -> None:
    """Add the imports from and to the kernels, and those within the templates."""
    templates = REPOSITORY.glob("examples/*/src/revstore_*")
    files = list(_modules([*packages(), *templates], ".py", ".pyx", ".pxd"))
    missing = {module for module, _ in files} - graph.modules
    known = missing | graph.modules
    for importer, path in files:
        for imported in _imports(path.read_text(), known):
            if {importer, imported} & missing:
                graph.add_import(importer=importer, imported=imported)


def _imports(source: str, known: set[str]) -> Iterator[str]:
    """Yield the known modules that some code imports."""
    for match in _IMPORT.finditer(source):
        for name in re.findall(r"[\w.]+", match["names"]):
            candidates = (f"{match['base']}.{name}", match["base"] or name)
            if module := next(filter(known.__contains__, candidates), None):
                yield module


def _find_cycles(graph: grimp.ImportGraph) -> Iterator[list[str]]:
    """Yield cycles, taking one import out of each, until none is left."""
    imports = {
        module: sorted(graph.find_modules_directly_imported_by(module) - {module})
        for module in sorted(graph.modules)
    }
    while True:
        try:
            TopologicalSorter(imports).prepare()
        except CycleError as error:
            cycle = error.args[1][::-1]
            imports[cycle[0]].remove(cycle[1])
            yield cycle
        else:
            return
