"""``revstore plugins``: list, check and create plugins."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from enum import Enum, EnumType
from importlib.util import find_spec
from itertools import chain
from pathlib import Path
from types import UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import click
import msgspec
from msgspec.structs import asdict

from revstore.cli import output
from revstore.cli.new_plugin import EXAMPLES, make_repository
from revstore.cli.plugin_options import (
    GivenOptions,
    ServerPlaceError,
    takes_plugin_options,
)
from revstore.common import logs
from revstore.common.extras import arrow_obstacle, install_hint
from revstore.common.suggest import did_you_mean
from revstore.errors import PluginError
from revstore.hookspecs import API_VERSION, PluginFlag
from revstore.plugin.doctor import diagnose
from revstore.plugin.kinds import KINDS
from revstore.plugin.listeners import flags_help, listener_plugins
from revstore.plugin.listing import LISTENER, installed_plugins
from revstore.plugin.load import TRACE_VARIABLE
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import is_secret, redact_options
from revstore.plugin.report import PluginReport

_JSON_OPTION = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


def _manager() -> PluginManager:
    tracing = os.environ.get(TRACE_VARIABLE, "") not in ("", "0")
    if tracing and not logging.getLogger().handlers:
        logs.setup("info", "console")
    return PluginManager()


def _find_reports(manager: PluginManager, name: str) -> list[PluginReport]:
    """Return all plugins with this name, which is unique only within a kind."""
    installed = installed_plugins(manager)
    reports = [report for report in installed if report.name == name]
    if not reports:
        known = sorted({report.name for report in installed})
        hint = f"{did_you_mean(name, known)} (installed: {', '.join(known)})"
        raise PluginError(f"unknown plugin {name!r}{hint}")
    return reports


@click.group()
def plugins() -> None:
    """List, check and create plugins."""


@plugins.command("list")
@_JSON_OPTION
def list_plugins(as_json: bool) -> None:
    """List every plugin, without loading any driver."""
    reports = installed_plugins(_manager())
    rows = [
        (
            report.name,
            report.kind or "?",
            report.version or "-",
            report.distribution,
            report.status,
            report.summary or "-",
        )
        for report in reports
    ]
    header = ("NAME", "KIND", "VERSION", "DISTRIBUTION", "STATUS", "SUMMARY")
    output.result(as_json, list(map(asdict, reports)), output.table(header, rows))
    if not as_json:
        output.warn(*(f"{r.name}: {r.detail}" for r in reports if r.detail))


@plugins.command()
@click.argument("name")
@_JSON_OPTION
def show(name: str, as_json: bool) -> None:
    """Show a plugin's capabilities and options."""
    manager = _manager()
    details = [
        _details(manager, report, as_json) for report in _find_reports(manager, name)
    ]
    output.result(as_json, details, chain(*map(_describe, details)))


@plugins.command()
@click.argument("kind", type=click.Choice(list(EXAMPLES)))
@click.argument("name")
@click.option(
    "--revstore-source",
    metavar="SOURCE",
    help="Where the tests and CI get revstore: a git URL such as "
    "git+https://HOST/PATH/revstore.git@TAG, or the URL or path of a clone, a wheel "
    "or an sdist. Without it, they use the revstore that is already installed.",
)
def new(kind: str, name: str, revstore_source: str | None) -> None:
    """Create a repository for a new plugin in ./revstore-NAME.

    It contains a working plugin to start from, tests, CI and a README.
    """
    folder = make_repository(kind, name, Path(), revstore_source).name
    click.echo(f"created {folder}; try it:")
    click.echo(f"  cd {folder}")
    click.echo("  pip install -e '.[test]'")
    if kind == "authenticator":
        click.echo("  pytest")  # The checks need a directory, which the tests start.
    else:
        click.echo(f"  revstore conformance run {name} --quick")
    if revstore_source is None:
        output.warn(
            "the project's CI fails until you name a source of revstore in the 'test' "
            f"extra of {folder}/pyproject.toml"
        )
    elif "://" not in revstore_source or "file://" in revstore_source:
        output.warn("the source is a local path, which hosted CI cannot reach")


@plugins.command()
@click.argument("name", default="")
@_JSON_OPTION
@takes_plugin_options
def doctor(given: GivenOptions, name: str, as_json: bool) -> None:
    """Load and test one or all plugins; exit code 1 if a check fails.

    Checks the contract version and method signatures, that data can be written, and
    that closing releases the directory. Without NAME, a plugin whose extra is not
    installed is skipped.
    """
    manager = _manager()
    results, lines = [], []
    broken = 0
    reports = _find_reports(manager, name) if name else installed_plugins(manager)
    options = [_doctor_options(given, report) for report in reports]
    given.check_used()
    for report, values in zip(reports, options, strict=True):
        if isinstance(values, ServerPlaceError):
            problem, is_skipped = str(values), True
        else:
            problem = diagnose(manager, report, values)
            lacks_driver = report.status == "driver missing"
            is_skipped = bool(problem) and not name and lacks_driver
        broken += bool(problem) and not is_skipped
        results.append(
            {
                "name": report.name,
                "kind": report.kind,
                "problem": problem,
                "skipped": is_skipped,
            }
        )
        title = f"{report.kind} {report.name}"
        verdict = "skip" if is_skipped else "FAIL"
        lines.append(
            f"{verdict}  {title}\n      {problem}" if problem else f"ok    {title}"
        )
    output.result(as_json, results, lines)
    if find_spec("pyarrow") is None:
        output.warn(f"clusters require pyarrow; run: {install_hint('arrow')}")
    elif obstacle := arrow_obstacle():
        output.warn(f"clusters cannot run here: {obstacle}")
    if broken:
        raise click.ClickException(f"{broken} of {len(results)} plugins cannot be used")


def _doctor_options(
    given: GivenOptions, report: PluginReport
) -> dict[str, Any] | ServerPlaceError:
    """Return a plugin's options, or the reason not to open it."""
    try:
        return given.of(report.kind, report.name)
    except ServerPlaceError as exc:
        return exc


def _details(
    manager: PluginManager, report: PluginReport, as_json: bool
) -> dict[str, Any]:
    detail = asdict(report)
    if report.status not in ("ok", "driver missing"):
        return detail
    if report.kind == LISTENER:
        (listener,) = [p for p in listener_plugins() if p.name == report.name]
        return detail | {"flags": msgspec.to_builtins(dict(listener.flags))}
    try:
        plugin = manager.find(report.kind, report.name)  # type: ignore[call-overload]  # the kind is only known at run time
    except PluginError as exc:
        return detail | {"detail": str(exc)}
    detail["extra"] = plugin.extra
    detail["api_version"] = plugin.api_version or API_VERSION
    capabilities = asdict(plugin.capabilities) if report.kind in KINDS else {}
    detail["capabilities"] = {
        name: value.name if isinstance(value, Enum) and not as_json else value
        for name, value in capabilities.items()
    }
    defaults = redact_options(plugin.options, asdict(plugin.options()))
    flags = {option: f"--{flag}" for flag, option in plugin.followed_flags().items()}
    detail["options"] = [
        {
            "name": field.name,
            "type": _type_name(field.type),
            "default": msgspec.to_builtins(defaults[field.name], enc_hook=str),
            "secret": is_secret(field.type),
            "flag": flags.get(field.name, ""),
        }
        for field in msgspec.structs.fields(plugin.options)
    ]
    return detail


def _type_name(annotation: Any) -> str:
    """Format a type as it is written in Python, listing the choices if it has any."""
    origin, parts = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        return _type_name(parts[0])
    if origin is Literal:
        return " | ".join(map(repr, parts))
    if origin in (Union, UnionType):
        return " | ".join(map(_type_name, parts))
    if origin is not None:
        return f"{origin.__name__}[{', '.join(map(_type_name, parts))}]"
    if isinstance(annotation, EnumType):
        return " | ".join(repr(member.value) for member in list[Enum](annotation))
    names = {type(None): "None", Ellipsis: "..."}
    return str(names.get(annotation) or getattr(annotation, "__name__", annotation))


def _describe(detail: dict[str, Any]) -> Iterator[str]:
    distribution = detail["distribution"]
    yield f"{detail['kind'] or 'plugin'} {detail['name']}: {detail['summary']}"
    yield f"  from          {distribution} {detail['version']}".rstrip()
    yield f"  module        {detail['module'] or '-'}"
    yield f"  status        {detail['status']}"
    if detail["detail"]:
        yield f"  problem       {detail['detail']}"
    if "flags" in detail:
        flags = {name: PluginFlag(**flag) for name, flag in detail["flags"].items()}
        yield f"  flags{flags_help(flags)}"
    if "capabilities" not in detail:
        return
    yield f"  api version   {detail['api_version']}"
    if detail["extra"]:
        yield f"  driver        {install_hint(detail['extra'], distribution)}"
    if detail["capabilities"]:
        yield "  capabilities"
    for name, value in detail["capabilities"].items():
        yield f"    {name} = {value}"
    yield "  options" if detail["options"] else "  options       none"
    for option in detail["options"]:
        kind = option["type"] + (", secret" if option["secret"] else "")
        flag = option["flag"] and f"  (follows {option['flag']})"
        yield f"    {option['name']} ({kind}) = {option['default']!r}{flag}"
