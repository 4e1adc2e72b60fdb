"""Two kinds of contract for import-linter, which ``pyproject.toml`` configures."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import grimp
from importlinter import Contract, ContractCheck, fields, output
from importlinter.application import contract_utils
from importlinter.contracts.layers import LayersContract

from revstore.public_names import NAMES, exports
from tests.support.repository import packages


class Floors(LayersContract):
    """Layers in which the use of a public name is an import of its origin.

    ``revstore.public_names`` names the origins in strings, which the graph lacks.
    """

    def check(self, graph: grimp.ImportGraph, verbose: bool) -> ContractCheck:
        for importer, path in _modules():
            for origin, line in public_names_used(path.read_text()):
                graph.add_import(
                    importer=importer,
                    imported=origin,
                    line_number=line,
                    line_contents="a public name",
                )
        return super().check(graph, verbose)


class NoCycles(Contract):
    """No module reaches itself, also not by imports in functions or for types."""

    ignore_imports = fields.SetField(subfield=fields.ImportExpressionField())

    def check(self, graph: grimp.ImportGraph, verbose: bool) -> ContractCheck:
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


def _modules() -> Iterator[tuple[str, Path]]:
    for package in packages():
        for path in package.rglob("*.py"):
            parts = path.relative_to(package.parent).with_suffix("").parts
            yield ".".join(parts).removesuffix(".__init__"), path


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
