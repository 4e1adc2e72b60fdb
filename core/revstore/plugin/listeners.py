"""Finds listener plugins and their flags, and creates the listeners.

Nothing is imported until a flag or an argument is used that revstore does not know.
"""

from __future__ import annotations

import os
import textwrap
from collections.abc import Collection, Iterator, Mapping
from functools import cache
from typing import Any

from revstore.common import logs
from revstore.common.url_secrets import split_url
from revstore.errors import ConfigError, UsageError
from revstore.hookspecs import LISTENERS_GROUP, ListenerPlugin, PluginFlag, Restorer
from revstore.interfaces.listener import Listener
from revstore.plugin.load import load_descriptors
from revstore.plugin.sources import Source, installed_sources

LOG = logs.get(__name__)

FlagValues = Mapping[str, Any]
"""Values by flag name: text from the command line, or any type from a program."""


@cache
def listener_plugins() -> tuple[ListenerPlugin, ...]:
    """Return the installed plugins; a broken one is logged and skipped."""
    plugins = []
    for _, plugin in load_listeners(os.environ):
        if isinstance(plugin, str):
            LOG.warn(plugin)
        else:
            plugins.append(plugin)
    return tuple(plugins)


def load_listeners(
    environ: Mapping[str, str],
) -> Iterator[tuple[Source, ListenerPlugin | str]]:
    """Yield each installed plugin, or the reason why it is unusable, with its source."""
    flags: set[str] = set()
    for source in installed_sources(environ, LISTENERS_GROUP):
        try:
            hook = "revstore_register_listener"
            plugins = load_descriptors(source, hook, ListenerPlugin)
            if not plugins:
                raise ValueError(f"it registers nothing; it needs the hook {hook}")
            for plugin in plugins:
                if plugin.name not in plugin.flags:
                    raise ValueError(f"it needs a flag named {plugin.name!r}")
                if taken := flags & plugin.flags.keys():
                    raise ValueError(f"another plugin has the flag --{min(taken)}")
                flags.update(plugin.flags)
                yield source, plugin
        except Exception as exc:
            yield source, f"cannot load the listener from {source.describe()}: {exc!r}"


def listener_flags() -> dict[str, PluginFlag]:
    """Return the server flags of all plugins."""
    return {n: flag for p in listener_plugins() for n, flag in p.flags.items()}


def is_listener_flag(name: str) -> bool:
    """Return whether a plugin adds this server flag."""
    return name in listener_flags()


def restore_flags() -> dict[str, PluginFlag]:
    """Return the flags that plugins add to ``revstore restore``."""
    restorers = [p.restorer for p in listener_plugins() if p.restorer]
    return {name: flag for each in restorers for name, flag in each.flags.items()}


def flags_help(flags: Mapping[str, PluginFlag]) -> str:
    """Return help text for plugin flags."""
    return "".join(
        f"\n  --{f'{name} {flag.metavar}'.rstrip()}\n"
        + textwrap.indent(textwrap.fill(flag.description, 82), " " * 6)
        for name, flag in flags.items()
    )


def enabled_plugins(values: FlagValues) -> Iterator[ListenerPlugin]:
    """Yield the plugins whose own flag is set.

    Raises:
        ConfigError: only a plugin's other flags are set.
    """
    for value in values.values():
        split_url(value)
    for plugin in listener_plugins() if values else ():
        if values.get(plugin.name):
            yield plugin
        elif plugin.name not in values and (rest := values.keys() & plugin.flags):
            raise ConfigError(f"{min(rest)} has no effect without {plugin.name}")


def make_listeners(values: FlagValues) -> list[Listener]:
    """Create listeners without starting them. Raises: ConfigError, PluginError."""
    return [plugin.factory(values) for plugin in enabled_plugins(values)]


def take_listener_flags(
    arguments: dict[str, Any], reserved: Collection[str]
) -> dict[str, Any]:
    """Remove the plugins' keyword arguments, and return those that are not None."""
    names = {name.replace("_", "-"): name for name in arguments if name not in reserved}
    taken = {
        flag: arguments.pop(names[flag]) for flag in names if is_listener_flag(flag)
    }
    return {flag: value for flag, value in taken.items() if value is not None}


def check_embedded(values: FlagValues) -> None:
    """Validate an embedded store's values. Raises: ConfigError, PluginError."""
    for plugin in enabled_plugins(values):
        plugin.factory(values)
        if plugin.restorer is not None and plugin.restorer.wants_initial(values):
            raise ConfigError(
                "only a server restores its directory at startup; call "
                "revstore.restore(URL, path) before you open the store"
            )


def find_restorer(url: str) -> Restorer:
    """Return the plugin that restores from a URL. Raises: UsageError."""
    parts = split_url(url)
    restorers = [p.restorer for p in listener_plugins() if p.restorer]
    for restorer in restorers:
        if parts is not None and parts.scheme in restorer.schemes:
            return restorer
    known = ", ".join(f"{scheme}://" for each in restorers for scheme in each.schemes)
    raise UsageError(f"cannot restore from {url}; use a file, or one of {known}")
