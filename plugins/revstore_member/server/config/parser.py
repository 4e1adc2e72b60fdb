"""Command-line parser that follows the syntax of Go's flag package.

``-name value``, ``--name value`` and ``--name=value`` are equivalent. Boolean flags
accept a value only after ``=``, and ``--`` terminates the flags. ``--set`` always gives a
list, and so does a setting that is repeated with another value; see ``load``.
"""

from __future__ import annotations

from collections.abc import Iterable

from revstore.errors import UsageError
from revstore.plugin.listeners import is_listener_flag, listener_flags
from revstore_member.server.config import unsupported
from revstore_member.server.config.all_flags import all_settings, known_flags
from revstore_member.server.config.flags import COMMAND_SWITCHES, suggest_flag
from revstore_member.server.config.formats import Format

_LONG_DASHES = ("\u2013", "\u2014", "\u2212")
BUNDLES = ("config", "config-file", "profile")
"""Flags that stand for many settings, all of which a second value would drop."""


def parse_flags(arguments: Iterable[str]) -> dict[str, str | list[str]]:
    """Return flag values by name, without the leading dashes.

    Raises:
        UsageError: there is an unknown flag, a missing value or a stray argument.
    """
    flags: dict[str, str | list[str]] = {}
    remaining = list(arguments)
    settings = all_settings()
    name = ""
    while remaining and remaining != ["--"]:
        arg = remaining.pop(0)
        follows_secret = name in settings and settings[name].is_secret
        if follows_secret and not arg.startswith("-"):  # It may be part of the secret.
            raise UsageError(f"--{name} has a stray word after it; quote its value")
        if arg.startswith(_LONG_DASHES):
            raise UsageError(f"{arg!r} starts with a long dash; type two hyphens")
        if not arg.startswith("-") or arg in ("-", "--"):
            raise UsageError(
                f"{remaining[0] if arg == '--' else arg!r} is not a flag; a boolean "
                "takes its value after '=', for example --pre-vote=false, and a value "
                "with spaces needs quotes"
            )
        arg = "--help" if arg == "-h" else arg
        name, equals, value = arg.removeprefix("-").removeprefix("-").partition("=")
        if name not in known_flags() and not is_listener_flag(name):
            raise UsageError(
                f"unknown flag --{name}{suggest_flag(name, settings, '--')} "
                "(see 'revstore serve --help')"
            )
        if not equals:
            if not remaining and not is_switch(name):
                raise UsageError(f"--{name} needs a value: --{name}=VALUE")
            value = "true" if is_switch(name) else remaining.pop(0)
            _check_not_swallowed(name, value)
        is_restriction = name in settings and settings[name].is_restriction
        if is_restriction and flags.get(name) and not value.strip():
            raise UsageError(f"--{name} is repeated with an empty value; remove one")
        if (not equals and value == "=") or remaining[:1] == ["="]:
            raise UsageError(f"--{name} has spaces around '='; remove them")
        flags[name] = _with_value(name, flags.get(name, []), value)
    return flags


def _with_value(name: str, earlier: str | list[str], value: str) -> str | list[str]:
    """Return a flag's value after one more occurrence; a list grows in place."""
    values = [earlier] if isinstance(earlier, str) else earlier
    if name != "set" and (values in ([], [value]) or name in COMMAND_SWITCHES):
        return value
    if name not in BUNDLES:
        values.append(value)
        return values
    if values != [""]:
        raise UsageError(
            f"--{name} is given as {values[0]!r} and as {value!r}, but two are not "
            "combined; keep one, and add the settings that you need from the other"
        )
    return value


def _check_not_swallowed(name: str, value: str) -> None:
    """After an empty shell variable, a flag takes the next flag for its value."""
    following = value.partition("=")[0]
    setting = all_settings().get(following.lstrip("-"))
    if value.startswith("-") and setting and setting.guards:
        raise UsageError(f"--{name} needs a value before {following}: --{name}=VALUE")


def is_switch(name: str) -> bool:
    """Return whether the flag can be given without a value."""
    name = unsupported.RENAMED.get(name, name)
    if setting := all_settings().get(name):
        return setting.syntax is Format.BOOLEAN
    if name in unsupported.FLAGS:
        return unsupported.FLAGS[name].switch
    if name not in known_flags() and is_listener_flag(name):
        return not listener_flags()[name].metavar
    return name in COMMAND_SWITCHES or name in unsupported.GATED
