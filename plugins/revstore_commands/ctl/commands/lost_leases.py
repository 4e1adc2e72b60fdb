"""Warns when a write takes a key off its lease, which makes the key permanent."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from revstore import KeyValue, errors
from revstore.cli import output
from revstore.errors import ApiError
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.commands.values import count_keys

T = TypeVar("T")


async def with_previous(write: Callable[[bool], Awaitable[T]]) -> T:
    """Call ``write`` with ``prev_kv``, or without it if the user may only write."""
    try:
        return await write(True)
    except ApiError as error:
        if error != errors.PERMISSION_DENIED:
            raise
    return await write(False)


def warn_of_permanent(count: int) -> None:
    """Warn in advance about keys that are to be replaced by versions without a lease."""
    if count:
        output.warn(f"{count_keys(count)} with a lease will lose it, and never expire")


def warn_if_leased(previous: KeyValue | None) -> None:
    """Warn if the pair that a put without a lease has replaced had one."""
    if previous is not None and previous.lease:
        output.warn(
            f"'{escape(previous.key)}' had a lease, and now never expires; to keep it, "
            f"put the key with --lease={previous.lease:x}"
        )
