"""Describes the library's public names, for ``docs/reference/library.md``.

Signatures and docstrings are copied from the source text, because ``inspect`` formats
them differently in each version of Python.
"""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from itertools import zip_longest
from pathlib import Path

from revstore import errors, public_names
from tests.tools import make_sync

MODULES = (
    "revstore",
    "revstore.recipes",
    "revstore.codecs",
    "revstore.errors",
    "revstore.aio",
    "revstore.client",
    "revstore.client.admin",
    "revstore.client.raw",
    "revstore.testing",
)
CONSTRUCTED = {"Counter", "Json", "Lock", "MsgPack", "Queue", "Registration"}
"""The classes whose ``__init__`` is public. The library creates the others itself."""
LIST_ITEM = r"(?m)^    (?=\w[\w, ]*: )|^(?=(``[\w=]+``(, )?)+: )"
"""The start of a line that describes an error or an argument."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Definition:
    """A class, function or variable in the source, with any overloads before it."""

    module: str
    nodes: tuple[ast.stmt, ...]
    docstring: str

    @property
    def is_method(self) -> bool:
        node = self.nodes[-1]
        return isinstance(node, Function) and not _has_decorator(node, "property")


def library_sections() -> Iterator[str]:
    """Yield the paragraphs of the page. Each definition is described only once."""
    yield "\n".join(f"- {_link(module)}" for module in MODULES)
    titles: dict[Definition, str] = {}
    for module in MODULES:
        yield f"## `{module}`"
        yield to_markdown(ast.get_docstring(_parse(module)) or "")
        yield from _module_contents(module, titles)


def to_markdown(docstring: str) -> str:
    """Convert a docstring's literals, examples, drawn trees and lists."""
    blocks = []
    for block in re.split(r"\n\n(?=\S)|(?<=::)\n\n", docstring):
        if block.startswith(" "):
            blocks.append(f"```python\n{textwrap.dedent(block)}\n```")
        elif "\n├" in block:
            blocks.append(f"```text\n{block}\n```")
        else:
            text = re.sub(LIST_ITEM, "- ", block)
            text = re.sub(r"\n(?!- ) *", " ", text)
            text = re.sub(r"::$", ":", text).replace(":\n- ", ":\n\n- ")
            parts = text.split("``")
            parts[::2] = [re.sub(r"([*<])", r"\\\1", prose) for prose in parts[::2]]
            blocks.append("`".join(parts))
    return "\n\n".join(blocks)


def _module_contents(module: str, titles: dict[Definition, str]) -> Iterator[str]:
    names = _public_definitions(module)
    listed, described = [], []
    for name, definition in names.items():
        title = f"{module}.{name}"
        node = definition.nodes[-1]
        if _home(module, name) != module:
            listed.append(f"- `{name}` is {_link(f'revstore.errors.{name}')}.")
        elif definition in titles:
            listed.append(f"- `{name}` is {_link(titles[definition])}.")
        elif _has_generated_twin(definition.module):
            listed.append(_twin(module, name))
        elif not isinstance(node, ast.ClassDef | Function):
            listed.append(_variable(name, definition))
        else:
            titles[definition] = title
            described.append(f"### `{title}`")
            if isinstance(node, ast.ClassDef):
                described += _class(module, name, definition, titles)
            else:
                described += _function(name, definition)
    yield "\n".join(listed)
    yield from described
    if module == errors.__name__:
        yield "### etcd's API errors"
        yield "\n".join(_api_error_rows())


def _class(
    module: str, name: str, definition: Definition, titles: dict[Definition, str]
) -> Iterator[str]:
    cls = getattr(import_module(module), name)
    members = _members(cls)
    if name in CONSTRUCTED:
        yield from _function(name, members["__init__"])
    yield to_markdown(definition.docstring)
    if bases := [_classes()[base] for base in _public_bases(cls)]:
        yield f"It inherits from {' and '.join(bases)}."
    variables, shared, methods = [], [], []
    for member_name, member in members.items():
        if member_name.startswith("_") and member_name != "__call__":
            continue
        if not member.is_method:
            variables.append(_variable(member_name, member))
        elif member in titles and member.docstring:
            shared.append(_link(titles[member], member_name))
        else:
            titles[member] = f"{name}.{member_name}"
            methods += [f"#### `{titles[member]}`", *_function(member_name, member)]
    yield "\n".join(variables)
    if shared:
        yield f"It also has {', '.join(shared)}."
    yield from methods


def _twin(module: str, name: str) -> str:
    """Refer to the synchronous version, which is generated from this definition."""
    home = module.removesuffix(".aio")
    text = f"- `{name}` is like {_link(home + '.' + name.removeprefix('Async'))}."
    value = getattr(import_module(module), name)
    members = _members(value) if inspect.isclass(value) else {}
    awaited = [
        f"`{method}`"
        for method, member in members.items()
        if isinstance(member.nodes[-1], ast.AsyncFunctionDef)
        and not method.startswith("_")
        and not inspect.isasyncgenfunction(getattr(value, method))
    ]
    return f"{text} Await {', '.join(awaited)}." if awaited else text


def _function(name: str, definition: Definition) -> Iterator[str]:
    overloads = definition.nodes[:-1] or definition.nodes
    signatures = [_signature(name, definition.module, node) for node in overloads]
    yield "\n".join(["```python", *signatures, "```"])
    yield to_markdown(definition.docstring)


def _signature(name: str, module: str, node: ast.stmt) -> str:
    assert isinstance(node, Function)
    lines = _source(module).splitlines()[node.lineno - 1 : node.body[0].lineno]
    text = textwrap.dedent("\n".join(line.partition("  #")[0] for line in lines))
    header = re.match(r"(async )?def \w+(\(.*?\) -> .*?):(\s|$)", text, re.DOTALL)
    assert header, text
    rest = re.sub(r"^\((\s*)(self|cls)\b(: [\w\[\]]+)?,?\s*", r"(\1", header[2])
    if node.name == "__init__":
        rest = rest.removesuffix(" -> None")
    prefix = "classmethod " if _has_decorator(node, "classmethod") else header[1] or ""
    signature = f"{prefix}{name}{rest}"
    one_line = re.sub(r"(?<=[(\[])\n *|,?\n(?=[)\]])", "", signature)
    one_line = " ".join(one_line.split())
    return one_line if len(one_line) <= 88 else signature


def _variable(name: str, definition: Definition) -> str:
    """Return a list item for a field, a property, an attribute or a constant."""
    node = definition.nodes[-1]
    parts = {
        ": ": getattr(node, "annotation", None) or getattr(node, "returns", None),
        " = ": None if _is_attribute(node) else getattr(node, "value", None),
    }
    for separator, part in parts.items():
        if part is not None and not isinstance(part, ast.Call):
            name += separator + ast.unparse(part)
    meaning = textwrap.indent(to_markdown(definition.docstring), "  ").lstrip()
    return f"- `{name}`: {meaning}" if meaning else f"- `{name}`"


def _api_error_rows() -> Iterator[str]:
    yield "| constant | code | message |\n|---|---|---|"
    for name, error in vars(errors).items():
        if isinstance(error, errors.ApiError):
            yield f"| `{name}` | {errors.Code(error.code).name} | `{error.message}` |"


def _link(title: str, text: str = "") -> str:
    return f"[`{text or title}`](#{title.replace('.', '').lower()})"


def _home(module: str, name: str) -> str:
    """Return the module under which a name is described."""
    return errors.__name__ if name in _definitions(errors.__name__) else module


@cache
def _public_definitions(module: str) -> dict[str, Definition]:
    """Return a module's functions, and then its other names, each in order."""
    if module == errors.__name__:
        return {
            name: definition
            for name, definition in _definitions(module).items()
            if isinstance(definition.nodes[-1], ast.ClassDef) and name[0] != "_"
        }
    exports = public_names.exports(module) if module in public_names.NAMES else ()
    origins = {public: (origin, private) for public, origin, private in exports}
    found = {}
    for name in sorted(import_module(module).__all__, key=lambda n: n[0].isupper()):
        value = getattr(import_module(module), name)
        origin, private = origins.get(name, (module, name))
        if inspect.isclass(value) or inspect.isfunction(value):
            origin, private = value.__module__, value.__name__
        if not inspect.ismodule(value) and not name.startswith("_"):
            found[name] = _definitions(origin)[private]
    return found


@cache
def _classes() -> dict[type, str]:
    """Map each public class to a link to its description."""
    links: dict[type, str] = {}
    for module in MODULES:
        for name, definition in _public_definitions(module).items():
            if inspect.isclass(value := getattr(import_module(module), name)):
                title = f"{_home(module, name)}.{name}"
                is_twin = _has_generated_twin(definition.module)
                links.setdefault(value, _link(module if is_twin else title, name))
    return links


def _public_bases(cls: type) -> list[type]:
    """Return the nearest base classes that the page describes."""
    bases = [base for base in cls.__mro__[1:] if base in _classes()]
    return [b for b in bases if not any(b in other.__mro__[1:] for other in bases)]


def _members(cls: type) -> dict[str, Definition]:
    """Return the members of a class and of its private bases."""
    described = {base for public in _public_bases(cls) for base in public.__mro__}
    members: dict[str, Definition] = {}
    for base in reversed(cls.__mro__):
        if base not in described and base.__module__.startswith("revstore"):
            for name, member in _definitions(base.__module__, base.__name__).items():
                is_inherited = any(hasattr(other, name) for other in described)
                if member.docstring or name == "__init__" or not is_inherited:
                    members.pop(name, None)
                    members[name] = member
    return members


@cache
def _definitions(module: str, class_name: str = "") -> dict[str, Definition]:
    """Return the definitions at the top level of a module, or in one of its classes."""
    scope = _definitions(module)[class_name].nodes[-1] if class_name else _parse(module)
    assert isinstance(scope, ast.Module | ast.ClassDef)
    body = []
    for node in scope.body:
        body.append(node)
        if isinstance(node, ast.FunctionDef) and node.name == "__init__":
            body += [n for n in node.body if _is_attribute(n) or _text(n)]
    found: dict[str, Definition] = {}
    for node, following in zip_longest(body, body[1:]):
        if isinstance(node, ast.ClassDef | Function):
            name, docstring = node.name, ast.get_docstring(node) or ""
        elif target := _target(node):
            name, docstring = target.removeprefix("self."), _text(following)
        else:
            continue
        if name in found and _is_attribute(node):
            continue
        overloads = found[name].nodes if name in found else ()
        found[name] = Definition(module, (*overloads, node), docstring)
    return found


def _target(node: ast.stmt) -> str:
    match node:
        case ast.AnnAssign(target) | ast.Assign([target, *_]):
            return ast.unparse(target)
        case _:
            return ""


def _text(node: ast.stmt | None) -> str:
    match node:
        case ast.Expr(ast.Constant(str(text))):
            return inspect.cleandoc(text)
        case _:
            return ""


def _is_attribute(node: ast.stmt) -> bool:
    return _target(node).startswith("self.")


def _has_decorator(node: Function, name: str) -> bool:
    return name in map(ast.unparse, node.decorator_list)


@cache
def _has_generated_twin(module: str) -> bool:
    # The package may be installed from a wheel, outside the repository.
    stem = make_sync.LIBRARY.joinpath(*module.split("."))
    return stem.with_suffix(".py") in make_sync.sources()


@cache
def _parse(module: str) -> ast.Module:
    return ast.parse(_source(module))


@cache
def _source(module: str) -> str:
    return Path(inspect.getfile(import_module(module))).read_text("utf-8")
