"""Imports a plugin module and validates everything that it registers."""

from __future__ import annotations

import importlib
import logging
from types import ModuleType
from typing import Any, TypeVar

import pluggy

from revstore import hookspecs
from revstore.common import logs
from revstore.errors import PluginError
from revstore.hookspecs import API_VERSION, GROUP, Plugin
from revstore.plugin.descriptors import check_fields
from revstore.plugin.kinds import DESCRIPTORS, HOOKS, get_kind
from revstore.plugin.sources import CORE_DISTRIBUTION, Source

T = TypeVar("T")

TRACE_VARIABLE = "REVSTORE_TRACE_PLUGINS"

_PORT_ADVICE = (
    "upgrade the plugin, or follow 'API versions' in docs/reference/plugin-api.md and "
    f"declare api_version={API_VERSION}"
)

_log = logging.getLogger(logs.logger_name(__name__))

# pluggy inspects every name in a namespace, and each plugin has its own manager.
_SPECS = ModuleType(hookspecs.__name__)
vars(_SPECS).update(
    (name, spec) for name, spec in vars(hookspecs).items() if name.startswith(GROUP)
)
_OTHER_GROUPS = {
    "command": hookspecs.COMMANDS_GROUP,
    "listener": hookspecs.LISTENERS_GROUP,
    "renderer": hookspecs.RENDERERS_GROUP,
}


def load_source(source: Source, *, trace: bool = False) -> list[Plugin]:
    """Import a module and return its descriptors, at most one per kind.

    Raises:
        PluginError: the module is broken; the message names it and its distribution.
    """
    where = f"plugin {source.name!r} (module {source.module}, from {source.describe()})"
    module = _import_module(source.module, where)
    plugins = _call_hooks(module, where, trace)
    if not plugins:
        for kind, group in _OTHER_GROUPS.items():
            if hasattr(module, f"revstore_register_{kind}"):
                raise PluginError(
                    f"{where} is a {kind}, whose entry point belongs in the group {group!r}"
                )
        raise PluginError(
            f"{where} registers nothing; it needs a @hookimpl function, for "
            "example revstore_register_backend(register)"
        )
    kinds = set()
    for plugin in plugins:
        if source.distribution != CORE_DISTRIBUTION:
            check_descriptor(plugin, where)
        if plugin.name != source.name:
            raise PluginError(
                f"{where} registers the name {plugin.name!r}; the entry point and the "
                "descriptor must have the same name"
            )
        if not plugin.api_version and source.distribution != CORE_DISTRIBUTION:
            raise PluginError(f"{where} declares no api_version; {_PORT_ADVICE}")
        if get_kind(plugin) in kinds:
            raise PluginError(f"{where} registers two {get_kind(plugin)} plugins")
        kinds.add(get_kind(plugin))
    return plugins


def check_descriptor(plugin: Plugin, where: str) -> None:
    """Raise a PluginError, prefixed with ``where``, if the descriptor is invalid."""
    version = plugin.api_version or API_VERSION
    # Another version may have other fields, so this comes first.
    if isinstance(version, int) and version != API_VERSION:
        advice = "upgrade revstore" if version > API_VERSION else _PORT_ADVICE
        raise PluginError(
            f"{where} targets plugin API version {version}, but this release "
            f"supports version {API_VERSION}; {advice}"
        )
    check_fields(plugin, DESCRIPTORS[get_kind(plugin)], where)


def load_descriptors(source: Source, hook: str, expected: type[T]) -> list[T]:
    """Return the commands, listeners or renderers that a module registers.

    Raises: PluginError, or anything that the module raises.
    """
    plugins: list[T] = []
    manager = make_hook_manager(importlib.import_module(source.module))
    getattr(manager.hook, hook)(register=plugins.append)
    if source.distribution != CORE_DISTRIBUTION:
        for plugin in plugins:
            check_fields(plugin, expected, f"plugin {source.name!r}")
    return plugins


def make_hook_manager(module: ModuleType) -> pluggy.PluginManager:
    """Give the module its own manager, so that its errors cannot affect others."""
    manager = pluggy.PluginManager(GROUP)
    manager.add_hookspecs(_SPECS)
    manager.register(module)
    manager.check_pending()
    return manager


def _import_module(name: str, where: str) -> ModuleType:
    try:
        return importlib.import_module(name)
    except Exception as exc:
        hint = ""
        if isinstance(exc, ImportError) and not name.startswith(exc.name or name):
            hint = "; import the driver inside the factory, not at module level"
        raise PluginError(
            f"{where} cannot be imported: {type(exc).__name__}: {exc}{hint}"
        ) from exc


def _call_hooks(module: ModuleType, where: str, trace: bool) -> list[Plugin]:
    try:
        manager = make_hook_manager(module)
    except pluggy.PluginValidationError as exc:
        text, known = " ".join(str(exc).split()), ", ".join(HOOKS.values())
        raise PluginError(f"{where}: {text}; valid hooks are {known}") from exc
    if trace:
        _trace_hooks(manager, module.__name__)
    plugins: list[Plugin] = []
    for kind, hook in HOOKS.items():
        registered: list[object] = []
        try:
            getattr(manager.hook, hook)(register=registered.append)
        except Exception as exc:
            raise PluginError(f"{where}: {hook} failed: {exc!r}") from exc
        for plugin in registered:
            if not isinstance(plugin, expected := DESCRIPTORS[kind]):
                types = f"a {expected.__name__}, not a {type(plugin).__name__}"
                raise PluginError(f"{where}: {hook} must register {types}")
            plugins.append(plugin)
    return plugins


def _trace_hooks(manager: pluggy.PluginManager, module: str) -> None:
    def before(hook_name: str, impls: Any, arguments: Any) -> None:
        _log.info("hook call", extra={"fields": {"hook": hook_name, "module": module}})

    def after(outcome: Any, hook_name: str, impls: Any, arguments: Any) -> None:
        error = outcome.exception
        fields = {
            "hook": hook_name,
            "module": module,
            "implementations": len(impls),
            "error": "" if error is None else str(error),
        }
        _log.info("hook done", extra={"fields": fields})

    manager.add_hookcall_monitoring(before, after)
