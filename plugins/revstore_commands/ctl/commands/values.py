"""Argument parsing and output formatting for keys, values, IDs and sizes."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import click

from revstore import KeyValue
from revstore.cli.output import bytes_fields
from revstore.client.raw import INT64_MAX
from revstore.errors import UsageError
from revstore.interfaces.plugin_tools import parse_whole_seconds
from revstore_commands.ctl.commands.session import CommandFunction, Session

Span = dict[str, Any]
"""Keyword arguments that select keys in the client's methods."""
UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def decode(raw: bytes) -> str:
    """Decode UTF-8; invalid bytes become escapes such as ``\\xff``."""
    return raw.decode(errors="backslashreplace")


def pair_fields(pair: KeyValue) -> dict[str, Any]:
    """Return a pair as a JSON object."""
    return {
        **bytes_fields("key", pair.key),
        **bytes_fields("value", pair.value),
        "create_revision": pair.create_revision,
        "mod_revision": pair.mod_revision,
        "version": pair.version,
        "lease": f"{pair.lease:x}" if pair.lease else "",
    }


def ttl_seconds(text: str) -> int:
    """Parse a time to live: a number of seconds, or a duration such as 5m."""
    # Unlike a server flag, 010 is ten here, as in etcdctl.
    return int(text) if text.isdecimal() else parse_whole_seconds(text)


class Int64Range(click.IntRange):
    """A range whose numbers also fit into the protocol's fields."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        number: int = super().convert(value, param, ctx)
        if number > INT64_MAX:
            self.fail(f"{number} does not fit in 64 bits.", param, ctx)
        return number


def parse_id(text: str) -> int:
    """Parse a lease or member ID."""
    try:
        return int(text, 16)
    except ValueError:
        raise UsageError(f"{text!r} is not a hexadecimal ID") from None


def id_argument(name: str) -> Callable[[CommandFunction], CommandFunction]:
    """Add an ID argument, which the command receives as an integer."""
    return click.argument(
        name, metavar="ID", callback=lambda _ctx, _param, text: parse_id(text)
    )


def key_arguments(function: CommandFunction) -> CommandFunction:
    """Add the arguments that select keys, which the command receives as a ``Span``."""

    @click.argument("key")
    @click.argument("range_end", required=False)
    @click.option("--prefix", is_flag=True, help="Select all keys starting with KEY.")
    @click.option("--from-key", is_flag=True, help="Select all keys >= KEY.")
    @functools.wraps(function)
    async def wrapper(
        session: Session,
        key: str,
        range_end: str | None,
        prefix: bool,
        from_key: bool,
        **arguments: Any,
    ) -> int | None:
        if sum((prefix, from_key, range_end is not None)) > 1:
            raise UsageError("use only one of RANGE_END, --prefix and --from-key")
        if range_end is not None:
            span = {"start": key, "end": range_end}
        elif prefix or from_key:
            span = {"prefix" if prefix else "start": key}
        elif key:
            span = {"key": key}
        else:
            raise UsageError("a key must not be empty; --prefix '' selects all keys")
        return await function(session, span=span, **arguments)

    return wrapper


def format_size(size: int) -> str:
    """Format a size with a binary unit, such as 1.5 MiB."""
    power = min(max(size.bit_length() - 1, 0) // 10, len(UNITS) - 1)
    return f"{size / 1024**power:.1f} {UNITS[power]}" if power else f"{size} B"


def count_keys(count: int) -> str:
    """Return "1 key" or "2,000 keys"."""
    return f"{count:,} key{'s' * (count != 1)}"
