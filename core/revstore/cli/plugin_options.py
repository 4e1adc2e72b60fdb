"""Reads plugins' options as ``serve`` does, for commands that take none of its settings.

The file and the variables may be a server's, so what they hold for other plugins is
ignored. A flag for a plugin that the command does not use is an error.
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
from revstore.redaction import add_passwords

T = TypeVar("T")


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
        file = file or self._environ.get("REVSTORE_CONFIG")
        self._from_file = list(_read_file(Path(file))) if file else []
        self._from_flags = [parse_option_flag(text) for text in flags]
        self._unused = list(self._from_flags)
        self._in_use: set[str] = set()

    def of(self, kind: str, name: str, last: Sequence[str] = ()) -> dict[str, Any]:
        """Return a plugin's options. ``last`` has more, as ``OPTION=VALUE``."""
        self._in_use.add(f"{kind} {name}")
        if malformed := [text for text in last if "=" not in text]:
            raise click.BadParameter(f"{malformed[0]!r} is not KEY=VALUE")
        chosen = [
            option
            for option in (*self._from_file, *self._from_variables(), *self._from_flags)
            if option.plugin.lower() == name and option.kind.lower() in ("", kind)
        ]
        self._unused = [option for option in self._unused if option not in chosen]
        pairs = [(option.name, option.value) for option in chosen]
        for key, _, text in (text.partition("=") for text in last):
            pairs.append((key, OptionText(text)))
        for _, value in pairs:
            add_passwords(as_text(value))
        if not pairs or kind not in ALL_KINDS:
            return dict(pairs)
        model = PluginManager().find(kind, name).options
        return merge_options(model, pairs, f"{kind} {name!r}")

    def texts_of(
        self, kind: str, name: str, last: Sequence[str] = ()
    ) -> dict[str, str]:
        """Like ``of``, with each value spelled as for ``--set``."""
        return {key: as_text(value) for key, value in self.of(kind, name, last).items()}

    def environment_for(self, plugins: Sequence[tuple[str, str]]) -> dict[str, str]:
        """Return the variables for a server with these plugins, each a kind and a name.

        Unlike flags, variables do not reveal a password to other users.
        """
        variables = {
            k: v for k, v in self._environ.items() if not k.startswith(OPTION_PREFIX)
        }
        for kind, name in plugins:
            if kind in ALL_KINDS:
                PluginManager().convert_options(kind, name, self.of(kind, name))
            for option, text in self.texts_of(kind, name).items():
                variables[option_variable(name, option)] = text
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
