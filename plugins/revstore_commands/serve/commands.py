"""``revstore serve`` and ``revstore config``."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping
from itertools import groupby
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from revstore.cli import output
from revstore.common import logs, native_faults
from revstore.plugin.listeners import flags_help, listener_plugins
from revstore.plugin.manager import PluginManager
from revstore.plugin.option_spellings import field_name
from revstore.redaction import REDACTED, redact, redact_all
from revstore_commands.serve.server_log import log_problems, server_log
from revstore_member.server import features
from revstore_member.server.config import unsupported
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.command import RAW_ARGUMENTS, ServerFlagsCommand
from revstore_member.server.config.formats import Format, format_value
from revstore_member.server.config.load import ConfigProblems, LoadedConfig, load_config
from revstore_member.server.config.parser import parse_flags
from revstore_member.server.config.plugins import plugin_problems, plugin_warnings
from revstore_member.server.config.profiles import PROFILES

_SERVE_HELP = """\
Usage: revstore serve [FLAGS]

  Run a server that implements etcd's v3 API. All etcd 3.7 flags are accepted, in etcd's
  syntax: --name one, --name=one, -name one, --pre-vote, --pre-vote=false. Durations
  are written as 100ms, 1h30m or 7d, and sizes as 512MB or 8GiB.

  By default, a single member serves clients at http://localhost:2379 and stores its
  data in ./default.revstore.

  Flags override environment variables (REVSTORE_NAME or ETCD_NAME for --name), which
  override the file, the profile and the defaults. 'revstore config show' accepts the
  same flags and shows where each value comes from.

Files and plugins:
  --config FILE
      TOML configuration file. The settings below go in its [server] table.
  --config-file FILE
      etcd's YAML or JSON file. As in etcd, most other flags are then ignored.
  --set PLUGIN.OPTION=VALUE
      Set a plugin option (see 'revstore plugins show NAME'); can be repeated.
  --debug
      Enable debug logging and print tracebacks."""

_SHOW_HELP = """\
Usage: revstore config show [--json] [SERVE FLAGS]

  Show the effective settings and where each comes from: default, profile, data
  directory, file, environment or flag. Accepts the same flags as 'revstore serve'.

Options:
  --json  Print JSON."""


@click.command(cls=ServerFlagsCommand, context_settings=RAW_ARGUMENTS)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def serve(arguments: tuple[str, ...]) -> int:
    """Run a server."""
    flags = parse_flags(arguments)
    if "help" in flags:
        click.echo("\n".join(_serve_help()))
    elif "version" in flags:
        from revstore.cli.version import print_version

        print_version()
    else:
        return _run_server(flags)
    return output.OK


def _check_servable(loaded: LoadedConfig, manager: PluginManager) -> None:
    """Raise ConfigProblems unless a server may start with this configuration."""
    if problems := loaded.unsafe + plugin_problems(loaded, manager):
        raise ConfigProblems(problems, loaded.config.flags())


def _load_servable(
    flags: Mapping[str, str | list[str]], manager: PluginManager
) -> LoadedConfig:
    try:
        loaded = load_config(flags, reads_directory=True)
        _check_servable(loaded, manager)
    except ConfigProblems as problems:
        log_problems(problems)
        raise
    return loaded


def _run_server(given: Mapping[str, str | list[str]]) -> int:
    manager = PluginManager()
    loaded = _load_servable(given, manager)

    from revstore_member.server.member_settings import member_settings
    from revstore_member.server.server import run
    from revstore_member.server.signals import print_stacks_on_quit

    config = loaded.config
    if not config.force_new_cluster:  # That must not be repeated unasked.
        native_faults.restart_after_faults()
    with print_stacks_on_quit(), server_log(config.flags()):
        for warning in loaded.warnings + plugin_warnings(loaded, manager):
            logs.get(__name__).warn("configuration", warning=warning)
        config = features.installed().complete_config(config)
        loaded = replace(loaded, config=config)
        if loaded.listener_flags or config.restore_from:
            from revstore_commands.offline.commands.restore_url import (
                restore_history,
                restore_if_empty,
            )
            from revstore_member.server.former_peers import find_former_peer
            from revstore_member.server.initial_restore import Source

            flags = config.flags()
            if flags.get("auto-membership"):  # It restores once it has asked the peers.
                return run(loaded, restore_history)
            restore_if_empty(
                member_settings(loaded),
                lambda: find_former_peer(loaded),
                Source.of(flags),
            )
        return run(loaded)


def _serve_help() -> Iterator[str]:
    def wrap(text: str, indent: int) -> str:
        return textwrap.indent(textwrap.fill(text, 88 - indent), " " * indent)

    yield _SERVE_HELP
    for group, items in groupby(all_settings().items(), key=lambda item: item[1].group):
        yield f"\n{group}:"
        for name, setting in items:
            text = setting.default_text()
            default = f"={text}" if setting.syntax is Format.BOOLEAN else f" '{text}'"
            yield f"  --{name}{default}\n{wrap(setting.help_text(), 6)}"
    for plugin in listener_plugins():
        yield f"\n{plugin.name.capitalize()}:{flags_help(plugin.flags)}"
    yield "\nProfiles:"
    yield from (f"  {name:13}{profile.summary}" for name, profile in PROFILES.items())
    yield f"\nIgnored or rejected etcd flags:\n{wrap(', '.join(unsupported.FLAGS), 2)}"


@click.group()
def config() -> None:
    """Check and show the configuration."""


@config.command()
@click.argument("file", type=click.Path(path_type=Path))
def check(file: Path) -> None:
    """Check a configuration file; exit code 1 if it has problems.

    FILE is revstore's TOML or etcd's YAML. An unknown security setting is a problem.
    Flags and environment variables are ignored.
    """
    loaded = load_config({}, {}, file)
    output.warn(*(text for text in loaded.warnings if text not in loaded.unsafe))
    manager = PluginManager()
    _check_servable(loaded, manager)
    output.warn(*plugin_warnings(loaded, manager))
    click.echo(f"{file}: ok")


@config.command(cls=ServerFlagsCommand, context_settings=RAW_ARGUMENTS)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def show(arguments: tuple[str, ...]) -> None:
    """Show the effective settings and their sources."""
    json_flags = {"--json", "-json"}.intersection(arguments)
    flags = parse_flags(word for word in arguments if word not in json_flags)
    if "help" in flags:
        click.echo(_SHOW_HELP)
        return
    loaded = load_config(flags, reads_directory=True)
    manager = PluginManager()
    _check_servable(loaded, manager)
    document, rows = {}, []
    for name, value, text in _effective_values(loaded, manager):
        value, text = redact_all(value), redact(text)  # A URL can have credentials.
        document[name] = {"value": value, "text": text, "origin": loaded.origins[name]}
        rows.append((name, text or "''", loaded.origins[name]))
    table = output.table(("SETTING", "VALUE", "FROM"), rows)
    output.result(bool(json_flags), document, table)
    output.warn(*loaded.warnings, *plugin_warnings(loaded, manager))


def _effective_values(
    loaded: LoadedConfig, manager: PluginManager
) -> Iterator[tuple[str, Any, str]]:
    """Yield (name, value, formatted value) for each setting and plugin option."""
    for name, setting in all_settings().items():
        value, fmt = loaded.config.get(name), setting.syntax
        if fmt is Format.RETENTION and loaded.config.auto_compaction_mode == "periodic":
            fmt = Format.DURATION
        if value and setting.is_secret:
            value = REDACTED
        yield name, value, format_value(fmt, value)
    for name, value in loaded.listener_flags.items():
        yield name, str(value), str(value)
    for _, kind, plugin, options in loaded.selected_plugins():
        converted = manager.convert_options(kind, plugin, options)
        for option, value in manager.redact_options(kind, plugin, options).items():
            field = field_name(option.partition(".")[0], converted.__struct_fields__)
            parsed = getattr(converted, field)
            if value != REDACTED and isinstance(parsed, int | float | str):
                value = parsed
            yield f"{kind}.{plugin}.{option}", value, str(value)
