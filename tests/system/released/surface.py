"""Lists the public surface, and finds the changes that would break a program.

Run ``python -m tests.system.released.surface NAME`` for each release, and commit
``surface/NAME.json``. A listing maps each name to a description. A callable is
described by its parameters, and is compatible if the old calls still bind the same way.
"""

import dataclasses
import enum
import importlib
import importlib.metadata
import inspect
import json
import pkgutil
import re
import sys
import tempfile
import urllib.request
from pathlib import Path

import click
import msgspec
from google.protobuf.message import Message

from revstore.api.gateway_rules import RULES
from revstore.cli.main import cli
from revstore.config.flags import SETTINGS
from revstore.config.parser import KNOWN_FLAGS
from revstore.config.profiles import PROFILES
from revstore.embedded.settings import TUNABLE
from revstore.plugin import PluginManager
from revstore.plugin.kinds import KINDS
from tests.support.repository import REPOSITORY
from tests.support.server import start_server

LISTINGS = Path(__file__).with_name("surface")
LIBRARY = ("revstore", "revstore.aio", "revstore.client")
IMPORTS_PAGE = REPOSITORY / "docs" / "plugins" / "imports.md"
TEST_HELPERS = ("revstore.testing", "revstore_conformance.testing")
"""Promised by the pages on testing, since only tests import them."""
SPECIAL = {
    f"__{name}__"
    for name in [
        "enter",
        "exit",
        "aenter",
        "aexit",
        "iter",
        "next",
        "aiter",
        "anext",
        "await",
        "call",
    ]
}
Parameter = inspect.Parameter


def promised_modules():
    """Return the modules in the first column of the tables on ``IMPORTS_PAGE``."""
    cells = re.findall(r"^\| (`revstore[^|]*)\|", IMPORTS_PAGE.read_text(), re.M)
    modules = []
    for name in re.findall(r"`([^`]+)`", "".join(cells)):
        modules += _submodules(name[:-2]) if name.endswith(".*") else [name]
    return modules


def _submodules(package):
    """List the public modules. Kernels are optional, so no plugin can rely on them."""
    found = pkgutil.iter_modules(importlib.import_module(package).__path__)
    return [
        f"{package}.{module.name}"
        for module in found
        if not module.name.startswith("_") and not module.name.endswith("_kernel")
    ]


def python_names():
    """Describe the documented modules, and the classes behind a client's attributes."""
    found = {}
    for module in map(importlib.import_module, (*promised_modules(), *TEST_HELPERS)):
        found[module.__name__] = ""
        for name in _exports(module):
            found.update(_describe(f"{module.__name__}.{name}", getattr(module, name)))
    admin = importlib.import_module("revstore.client.admin")
    for name in ("AuthAdmin", "Cluster", "Maintenance"):
        found.update(_members(f"{admin.__name__}.{name}", getattr(admin, name)))
    return found


def _exports(module):
    if hasattr(module, "__all__"):
        return module.__all__
    if module.__name__.endswith("_pb2"):
        file = module.DESCRIPTOR
        return [*file.message_types_by_name, *file.enum_types_by_name]
    defined = re.findall(
        r"^(?:class |def |async def )?([A-Za-z]\w*)(?:[(:]| = (?!TypeVar))",
        inspect.getsource(module),
        re.M,
    )
    return [name for name in defined if name in vars(module)]


def _describe(path, value):
    if inspect.isfunction(value):
        return {path: call_form(value)}
    if not inspect.isclass(value):
        return {path: ""}
    if issubclass(value, Message):
        fields = value.DESCRIPTOR.fields
        return {path: ""} | {f"{path}.{f.name}": str(f.number) for f in fields}
    if issubclass(value, enum.Enum):
        return {f"{path}.{member.name}": repr(member.value) for member in value}
    found = {path: "", **_members(path, value)}
    if issubclass(value, Exception):
        found |= {f"{path} is a {base.__name__}": "" for base in value.__mro__[1:-2]}
    if issubclass(value, msgspec.Struct | tuple) or dataclasses.is_dataclass(value):
        found[path] = call_form(value)
    elif inspect.isfunction(value.__init__) and path.rpartition(".")[0] not in LIBRARY:
        # Stores, watchers and leases come from functions, never from constructors.
        found[path] = call_form(value)
    if inspect.isabstract(value):
        found[f"{path} requires"] = " ".join(sorted(value.__abstractmethods__))
    return found


def _members(path, cls):
    found = {}
    for base in reversed(cls.__mro__):
        if not base.__module__.startswith("revstore"):
            continue
        for name in (*inspect.get_annotations(base), *vars(base)):
            if name in SPECIAL or not name.startswith("_"):
                member = getattr(cls, name, None)
                plain = inspect.isroutine(member) and name not in SPECIAL
                found[f"{path}.{name}"] = call_form(member) if plain else ""
    return found


def call_form(function):
    """Return text such as ``await (key, *, limit=)``; ``=`` marks a default."""
    parameters = [
        Parameter(p.name, p.kind, default=p.empty if p.default is p.empty else ...)
        for p in inspect.signature(function).parameters.values()
    ]
    text = str(inspect.Signature(parameters)).replace("Ellipsis", "")
    result = str(getattr(function, "__annotations__", {}).get("return"))
    awaited = inspect.iscoroutinefunction(function) or result.startswith("AsyncOpening")
    return "await " * awaited + text


def command_names(command=cli, path="revstore"):
    """Describe the commands, with their options and arguments."""
    found = {path: ""}
    position = 0
    for parameter in command.params:
        if isinstance(parameter, click.Argument):
            position += 1
            found[f"{path} <{position}>"] = ""
            continue
        for flag in parameter.opts + parameter.secondary_opts:
            found[f"{path} {flag}"] = "" if parameter.is_flag else "VALUE"
            for choice in getattr(parameter.type, "choices", ()):
                found[f"{path} {flag}={choice}"] = ""
    needed = [
        p.opts[0] if isinstance(p, click.Option) else f"<{number}>"
        for kind in (click.Option, click.Argument)
        for number, p in enumerate(
            (p for p in command.params if isinstance(p, kind)), 1
        )
        if p.required
    ]
    found[f"{path} requires"] = " ".join(needed)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            found |= command_names(command.get_command(context, name), f"{path} {name}")
    return found


def setting_names():
    """List the settings, profiles, routes, extras, plugins and plugin options."""
    names = [f"--{name}" for name in (*KNOWN_FLAGS, *SETTINGS)]
    names += [f"--{n}={c}" for n, setting in SETTINGS.items() for c in setting.choices]
    names += [f"--profile={name}" for name in PROFILES]
    names += [f"open({name}=)" for name in TUNABLE]
    names += [f"POST {route}" for route in RULES]
    project = importlib.metadata.distribution("revstore")
    names += [f"revstore[{x}]" for x in project.metadata.get_all("Provides-Extra")]
    manager, ours = PluginManager(), project.entry_points.select(group="revstore").names
    for plugin in manager.all():
        if plugin.kind in KINDS and plugin.name in ours:
            names.append(f"{plugin.kind} {plugin.name}")
            options = manager.find(plugin.kind, plugin.name).options
            names += [f"--set {plugin.name}.{x}" for x in options.__struct_fields__]
    formats = {f"--{name}": str(setting.format) for name, setting in SETTINGS.items()}
    return dict.fromkeys(names, "") | formats


def server_names():
    """Describe the HTTP endpoints and the metrics of a running server."""
    found = {}
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with (
        tempfile.TemporaryDirectory() as scratch,
        start_server("lmdb", Path(scratch, "data"), metrics="extensive") as server,
    ):
        for route in ("health", "livez", "readyz", "version", "debug/vars", "metrics"):
            with direct.open(f"{server.url}/{route}") as response:
                page = response.read().decode()
            found[f"GET /{route}"] = ""
    # The process and os metrics depend on the platform.
    return found | dict(re.findall(r"^# TYPE (?!process_|os_)(\w+) (\w+)", page, re.M))


SECTIONS = {
    "python": python_names,
    "commands": command_names,
    "settings": setting_names,
    "server": server_names,
}


def breaks(old, new):
    """Return a message for each old name that is gone or incompatible."""
    problems = []
    for name, before in old.items():
        after = new.get(name)
        owner, _, member = name.rpartition(".")
        if name.endswith(" requires"):
            compatible = set((after or "").split()) <= set(before.split())
        elif after is None:
            problems.append(f"{name} was removed")
            continue
        elif before.endswith(")") and after.endswith(")"):
            compatible = _accepts(before, after)
            if member in old.get(f"{owner} requires", "").split():
                # Old plugins implement this method, so new calls must fit it as well.
                compatible = compatible and _accepts(after, before)
        else:
            compatible = before == after
        if not compatible:
            problems.append(f"{name} changed from {before!r} to {after!r}")
    return problems


def _signature(form):
    parameters = form.removeprefix("await ")[1:-1].replace("=", "=None")
    return inspect.signature(eval(f"lambda {parameters}: None"))


def _accepts(before, after):
    """Check the shortest and longest old calls, by position and by keyword."""
    if before.startswith("await") != after.startswith("await"):
        return False
    old, new = _signature(before).parameters.values(), _signature(after)
    variadic = {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD}
    if variadic & {p.kind for p in old} - {p.kind for p in new.parameters.values()}:
        return False
    named = [p for p in old if p.kind not in variadic]
    for given in (named, [p for p in named if p.default is p.empty]):
        for last in (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD):
            positional = [p.name for p in given if p.kind <= last]
            keywords = {p.name: p.name for p in given if p.kind > last}
            try:
                bound = new.bind(*positional, **keywords).arguments
            except TypeError:
                return False
            if any(n in new.parameters and bound.get(n) != n for n in positional):
                return False
    return True


if __name__ == "__main__":
    listing = {section: describe() for section, describe in SECTIONS.items()}
    with (LISTINGS / f"{sys.argv[1]}.json").open("x") as output:
        print(json.dumps(listing, indent=0, sort_keys=True), file=output)
