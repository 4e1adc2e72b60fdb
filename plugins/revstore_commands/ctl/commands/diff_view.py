"""Prints the change between two versions of a key."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

import click

from revstore import KeyValue
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.commands.values import format_size
from revstore_commands.ctl.rendering import diff_values

_COLORS = {"+": "green", "-": "red", "@": "cyan"}
_BOOKKEEPING = re.compile(
    r"(\b(generation|observedGeneration|time)|Time|io/revision):|metadata.managedFields"
)
"""Fields of a Kubernetes object that change as a result of other changes."""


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


def summarize(old: KeyValue, new: KeyValue, reveal: bool) -> str:
    """Return the change of a Kubernetes object in one line, the main part first."""
    lines = [line for line in diff_lines(new.key, old, new, reveal) if line[0] in "+-("]
    changes = [(line[0], line[1:].strip().removeprefix("- ")) for line in lines]
    rewritten = {text.partition(":")[0] for sign, text in changes if sign == "+"}
    parts = [
        sign + text
        for sign, text in changes
        if sign != "-" or text.partition(":")[0] not in rewritten
    ]
    return " ".join(sorted(parts, key=lambda part: bool(_BOOKKEEPING.search(part))))


def print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        click.secho(escape(line, multiline=True), fg=_COLORS.get(line[:1]))
