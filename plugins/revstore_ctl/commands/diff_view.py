"""Prints the change between two versions of a key."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import click

from revstore import KeyValue
from revstore.interfaces.plugin_tools import escape
from revstore_ctl.commands.values import format_size
from revstore_ctl.rendering import diff_values

_COLORS = {"+": "green", "-": "red", "@": "cyan"}


def diff_lines(
    key: bytes, old: KeyValue | None, new: KeyValue | None, reveal: bool
) -> Iterator[str]:
    before, after = (b"" if pair is None else pair.value for pair in (old, new))
    if old is not None and new is not None:
        if old.lease != new.lease:
            yield f"(the lease changed from {old.lease:x} to {new.lease:x})"
        if before == after:
            yield "(the value is the same)"
            return
    if (lines := diff_values(before, after, key=key, reveal=reveal)) is None:
        sizes = (
            format_size(len(pair.value)) for pair in (old, new) if pair is not None
        )
        yield f"(binary value: {' -> '.join(sizes)})"
    else:
        yield from lines


def print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        click.secho(escape(line, multiline=True), fg=_COLORS.get(line[:1]))
