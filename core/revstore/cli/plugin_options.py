"""Reads plugins' options as ``serve`` does, for commands that take none of its settings.

The file and the variables may be a server's, so what they hold for other plugins is
ignored. A flag for a plugin that the command does not use is an error.

These commands make throwaway stores, which must not end up where the server has or will
have its own. So only a flag can name a fixed place for them.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import wraps
from pathlib import Path
from typing import Any, TypeVar

import click

from revstore.common.text_files import is_yaml, parse_toml, read_text
from revstore.errors import ConfigError
from revstore.hookspecs import BackendPlugin, ConsensusPlugin, Plugin, WalPlugin
from revstore.plugin.kinds import ALL_KINDS
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import (
    OPTION_PREFIX,
    OptionText,
    PluginOption,
    as_text,
    merge_options,
    option_variable,
    parse_option_flag,
    parse_option_variable,
)
from revstore.plugin.scratch_stores import STORE, fixed_places
from revstore.redaction import add_passwords

T = TypeVar("T")

CONFIG_VARIABLE = "REVSTORE_CONFIG"


class ServerPlaceError(ConfigError):
    """A throwaway store would be made in a place that a server's settings name."""


class GivenOptions:
    """The options from a file, the environment and ``--set``; later ones win.

    Raises:
        ConfigError: the file or a flag is malformed.
    """

    def __init__(
        self,
        flags: Sequence[str] = (),
        file: str | None = None,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        self._environ = os.environ if environ is None else environ
        file = file or self._environ.get(CONFIG_VARIABLE)
        self._from_file = list(_read_file(Path(file))) if file else []
        self._from_flags = [parse_option_flag(text) for text in flags]
        self._unused = list(self._from_flags)
        self._in_use: set[str] = set()

    def of(self, kind: str, name: str, last: Sequence[str] = ()) -> dict[str, Any]:
        """Return a plugin's options. ``last`` has more, as ``OPTION=VALUE``.

        Raises:
            ServerPlaceError: the file or a variable says where the plugin keeps its data.
            ConfigError: an option is unknown or malformed.
        """
        self._in_use.add(f"{kind} {name}")
        if malformed := [text for text in last if "=" not in text]:
            raise click.BadParameter(f"{malformed[0]!r} is not KEY=VALUE")

        def is_chosen(option: PluginOption) -> bool:
            return option.plugin.lower() == name and option.kind.lower() in ("", kind)

        self._unused = [option for option in self._unused if not is_chosen(option)]
        stored = filter(is_chosen, (*self._from_file, *self._from_variables()))
        of_server = [(option.name, option.value) for option in stored]
        flags = filter(is_chosen, self._from_flags)
        of_flags = [(option.name, option.value) for option in flags]
        for key, _, text in (text.partition("=") for text in last):
            of_flags.append((key, OptionText(text)))
        pairs = [*of_server, *of_flags]
        for _, value in pairs:
            add_passwords(as_text(value))
        if not pairs or kind not in ALL_KINDS:
            return dict(pairs)
        plugin, owner = PluginManager().find(kind, name), f"{kind} {name!r}"
        options = merge_options(plugin.options, pairs, owner)
        flagged = merge_options(plugin.options, of_flags, owner)
        return _apart_from_server(plugin, owner, options, flagged)

    def texts_of(
        self, kind: str, name: str, last: Sequence[str] = ()
    ) -> dict[str, str]:
        """Like ``of``, with each value spelled as for ``--set``."""
        return {key: as_text(value) for key, value in self.of(kind, name, last).items()}

    def environment_for(self, plugins: Sequence[tuple[str, str]]) -> dict[str, str]:
        """Return the variables for a server with these plugins, each a kind and a name.

        Unlike flags, variables do not reveal a password to other users.
        """
        # The rest of the file may name the server's log directory or its archive.
        variables = {
            name: text
            for name, text in self._environ.items()
            if not name.startswith(OPTION_PREFIX) and name != CONFIG_VARIABLE
        }
        for kind, name in plugins:
            if kind in ALL_KINDS:
                PluginManager().convert_options(kind, name, self.of(kind, name))
            variables |= as_variables(name, self.of(kind, name))
        return variables

    def check_used(self) -> None:
        """Raise ConfigError if a flag is for none of the plugins that were asked for."""
        for option in self._unused:
            raise ConfigError(
                f"{option.origin}: {option.name} has no effect: plugin "
                f"{option.plugin!r} is not in use (using {', '.join(sorted(self._in_use))})"
            )

    def _from_variables(self) -> Iterator[PluginOption]:
        # Of "file" and "file-log", the longer name owns REVSTORE_SET_FILE_LOG_SIZE.
        names: list[str] = []
        for variable, text in sorted(self._environ.items()):
            if variable.startswith(OPTION_PREFIX):
                names = names or [
                    n for k in ALL_KINDS for n in PluginManager().names(k)
                ]
                if option := parse_option_variable(variable, text, names):
                    yield option


def as_variables(plugin: str, options: Mapping[str, Any]) -> dict[str, str]:
    """Return the environment variables that give a plugin these options."""
    return {option_variable(plugin, k): as_text(v) for k, v in options.items()}


def takes_plugin_options(command: Callable[..., T]) -> Callable[..., T]:
    """Add ``--set`` and ``--config`` to a command, which gets them as ``given``."""

    @click.option(
        "--set",
        "set_flags",
        multiple=True,
        metavar="PLUGIN.OPTION=VALUE",
        help="Set a plugin's option, as for serve.",
    )
    @click.option(
        "--config", metavar="FILE", help="Read plugins' options from serve's TOML file."
    )
    @wraps(command)
    def call(set_flags: Sequence[str], config: str | None, **arguments: Any) -> T:
        return command(given=GivenOptions(set_flags, config), **arguments)

    return call


def _apart_from_server(
    plugin: Plugin, owner: str, options: dict[str, Any], flagged: dict[str, Any]
) -> dict[str, Any]:
    """Return options that lead to no server's store. ``flagged`` has the flags' alone."""
    if isinstance(plugin, ConsensusPlugin) and plugin.external_log is not None:
        store = plugin.external_log.store_option  # Each command names its own.
        return {k: v for k, v in options.items() if k != store or k in flagged}
    if isinstance(plugin, BackendPlugin | WalPlugin):
        given_places = fixed_places(plugin, flagged)
        for name in fixed_places(plugin, options):
            if name not in given_places:
                raise ServerPlaceError(
                    f"{owner} was not opened, because its option {name!r} in the file or "
                    "a variable may point to a server's store; if that place is for "
                    f"tests, give it with --set, or put {STORE} into it for doctor and "
                    "the suite"
                )
    return options


def _read_file(path: Path) -> Iterator[PluginOption]:
    text = read_text(path, comments=True)
    if is_yaml(path, text):  # etcd's format has no plugins.
        return
    for kind, plugins in parse_toml(text, str(path)).items():
        if kind.lower() == "server" and isinstance(plugins, dict):
            continue
        is_kind = kind.lower() in ALL_KINDS and isinstance(plugins, dict)
        if not is_kind or not all(isinstance(each, dict) for each in plugins.values()):
            raise ConfigError(
                f"{path}: {kind} is not a plugin's table, such as [backend.NAME]"
            )
        for plugin, options in plugins.items():
            for name, value in options.items():
                yield PluginOption(kind, plugin, name, value, str(path))
