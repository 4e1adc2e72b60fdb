"""Command output and exit codes. Results go to stdout, diagnostics to stderr."""

from __future__ import annotations

import base64
import json
import os
import traceback
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import click

from revstore.redaction import redact

OK = 0
FAILURE = 1
USAGE = 2


def result(as_json: bool, document: Any, lines: Iterable[str]) -> None:
    """Print either ``document`` as JSON or ``lines`` as text."""
    for line in [json.dumps(document, indent=2, default=str)] if as_json else lines:
        click.echo(line)


def bytes_fields(name: str, raw: bytes) -> dict[str, str]:
    """Return bytes as a JSON field, plus a base64 field if they are not UTF-8."""
    fields = {name: raw.decode(errors="backslashreplace")}
    try:
        raw.decode()
    except UnicodeDecodeError:
        fields[f"{name}_base64"] = base64.b64encode(raw).decode()
    return fields


def table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> Iterator[str]:
    """Yield the lines of a table with aligned columns."""
    cells = [header, *([str(cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    for row in cells:
        yield "  ".join(map(str.ljust, row, widths)).rstrip()


def warn(*warnings: str) -> None:
    """Print warnings, one per line."""
    for text in warnings:
        click.echo(f"warning: {redact(text)}", err=True)


def error(text: str) -> None:
    """Print each line of ``text`` as a separate error."""
    for problem in redact(text).splitlines() or [""]:
        click.echo(f"error: {problem}", err=True)


def exception(exc: BaseException, *, debug: bool = False) -> None:
    """Print an exception, with a traceback if --debug or REVSTORE_DEBUG is set."""
    context = click.get_current_context(silent=True)
    debug |= context is not None and bool(context.find_root().params.get("debug"))
    if debug or os.environ.get("REVSTORE_DEBUG", "") not in ("", "0"):
        click.echo(redact("".join(traceback.format_exception(exc))), err=True, nl=False)
    # Use the plain message: the advice in API errors is aimed at programmers, and
    # commands print their own hints.
    error(str(getattr(exc, "message", exc)) or type(exc).__name__)
