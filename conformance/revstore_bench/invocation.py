"""Remembers the command line of a run, for its result file."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence

import click

from revstore.common.url_secrets import split_url
from revstore.redaction import REDACTED, add_argument_secrets, redact

_KEY = "revstore_bench.arguments"
_NAME = re.compile(r"(?:--[\w-]+=)*(?:[\w.-]+:)?[\w.-]+=")
"""The start of an argument, up to the value of its first option."""
_URL = re.compile(r"[A-Za-z][\w+.-]*://\S+")
_LOGIN = re.compile(r"^((?:--[\w-]+=)?[^:=/\s]*:)(?!//)[^=]*(?=@)")
"""A URL that was typed without its scheme: ``user:password@host``."""
_SENSITIVE = re.compile(r"(?i)((?:password|passphrase|secret|token)[\w-]*=)[^,&]+")
"""A setting of ``--flag``, which only the server parses."""
_LOGIN_FLAGS = ("--user", "--password")


class RecordedGroup(click.Group):
    """A group whose commands can learn how they were called."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        ctx.meta[_KEY] = ctx.command_path, tuple(args)
        return super().resolve_command(ctx, args)


def command_line() -> str:
    """Return the running command, quoted for a shell; empty outside a command.

    Secret options are known only once the subjects have been parsed.
    """
    context = click.get_current_context(silent=True)
    if context is None or _KEY not in context.meta:
        return ""
    program, arguments = context.meta[_KEY]
    text = f"{program} {shlex.join(without_secrets(arguments))}"
    # Results are UTF-8, and a file's name need not be.
    return os.fsencode(text).decode(errors="replace")


def without_secrets(arguments: Sequence[str]) -> list[str]:
    add_argument_secrets(arguments)
    shown = []
    for previous, argument in zip(["", *arguments], arguments, strict=False):
        flag, equals, _ = argument.partition("=")
        if previous in _LOGIN_FLAGS:
            shown.append(REDACTED)
        elif flag in _LOGIN_FLAGS and equals:
            shown.append(f"{flag}={REDACTED}")
        else:
            shown.append(_redact_values(argument))
    return shown


def _redact_values(argument: str) -> str:
    """Leave names alone: in ``postgres:dsn=...``, the password may be "postgres" too."""
    for url in _URL.findall(argument):
        split_url(url)  # This registers its secrets.
    argument = _LOGIN.sub(rf"\1{REDACTED}", argument)
    argument = _SENSITIVE.sub(rf"\1{REDACTED}", argument)
    if name := _NAME.match(argument):
        return name[0] + redact(argument[name.end() :])
    return redact(argument) if "://" in argument else argument
