"""``revstore ctl export`` and ``import``."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import IO

import click
import msgspec

from revstore.cli import output
from revstore.errors import ConfigError, RevstoreError, UsageError
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_ctl.commands.history import explain_revisions
from revstore_ctl.commands.progress import show_progress
from revstore_ctl.commands.session import (
    Session,
    command,
    execute,
    with_connection_options,
)
from revstore_ctl.commands.signals import cancel_on_sigterm
from revstore_ctl.commands.values import count_keys
from revstore_ctl.transfer.export import export_keys, replace_file
from revstore_ctl.transfer.importer import Existing, Importer, Leases
from revstore_ctl.transfer.staging import stage_file

_STANDARD_STREAM = "-"


@command(None, "export", unbounded=True, stored=True)
@click.argument(
    "file", type=click.Path(dir_okay=False, allow_dash=True, readable=False)
)
@click.option(
    "--prefix",
    default="",
    type=unescape,
    metavar="PREFIX",
    help="Export only the keys that start with it.",
)
@click.option(
    "--rev", default=0, type=click.IntRange(0), help="Revision (default: current)."
)
@click.option(
    "--format",
    "file_format",
    type=click.Choice(["jsonl", "parquet"]),
    help="Default: parquet if FILE ends in .parquet, or else jsonl.",
)
async def export(
    session: Session, file: str, prefix: bytes, rev: int, file_format: str | None
) -> None:
    """Write keys and values at one revision to FILE; - is standard output.

    FILE is replaced only when the export is complete. History, leases, users and roles
    are not exported; 'snapshot save' makes a full backup.
    """
    as_parquet = (file_format or Path(file).suffix[1:].lower()) == "parquet"
    to_stdout = file == _STANDARD_STREAM
    if to_stdout and as_parquet and sys.stdout.isatty():
        raise UsageError("Parquet is binary; name a file, or redirect the output")
    target = nullcontext(sys.stdout.buffer) if to_stdout else replace_file(Path(file))
    shown = not (to_stdout and sys.stdout.isatty())
    async with explain_revisions(session, prefix):
        with cancel_on_sigterm(), target as stream, show_progress(shown) as progress:
            result = await export_keys(
                session.client,
                stream,
                prefix,
                revision=rev,
                as_parquet=as_parquet,
                progress=progress,
            )
    if not to_stdout:
        leased = f" ({result.leased_keys:,} with a lease)" if result.leased_keys else ""
        session.print(
            {"file": file, **result._asdict()},
            f"exported {count_keys(result.keys)}{leased} at revision {result.revision} "
            f"to {escape(file)}",
        )


@with_connection_options
@click.command("import")
@click.argument("file", type=click.File("rb"))
@click.option(
    "--existing",
    type=click.Choice([choice.value for choice in Existing]),
    default="fail",
    help="For a key that exists with another value (default: fail).",
)
@click.option(
    "--leases",
    type=click.Choice([choice.value for choice in Leases]),
    default="fail",
    help="For a key with a lease: skip it, detach it, or keep the ID (default: fail).",
)
@click.option("--dry-run", is_flag=True, help="Run the checks, but write no key.")
def import_keys(file: IO[bytes], existing: str, leases: str, dry_run: bool) -> int:
    """Write the keys in FILE, which is JSON lines or Parquet; - is standard input.

    A line looks like {"key": "a", "value": "1"}. The whole file is checked before any
    key is written. An interrupted import can safely be run again.
    """

    async def run(session: Session) -> None:
        policies = Existing(existing), Leases(leases)
        with cancel_on_sigterm(), show_progress() as progress:
            importer = Importer(session.client, staged, *policies, progress)
            with _nothing_written():
                await importer.check()
            if not dry_run:
                await _write(importer)
        counts = importer.counts
        text = (
            f"imported {count_keys(counts.written)}; {counts.unchanged:,} unchanged, "
            f"{counts.skipped:,} skipped"
        )
        session.print(
            {**msgspec.structs.asdict(counts), "dry_run": dry_run},
            "the checks passed; nothing was written" if dry_run else text,
        )

    # Reading may take long, and would block the connection's event loop.
    with ExitStack() as stack:
        with _nothing_written(), show_progress(not file.isatty()) as progress:
            source = escape(str(getattr(file, "name", "<stdin>")))
            staged = stack.enter_context(stage_file(file, source, progress))
        if next(staged.records(), None) is None:
            output.warn(f"{source} has no keys")
        return execute(run, unbounded=True)


async def _write(importer: Importer) -> None:
    try:
        await importer.write()
    except BaseException:
        output.warn(
            f"the import stopped after writing {count_keys(importer.counts.written)}, and "
            "possibly one more batch; it is safe to run it again"
        )
        raise


@contextmanager
def _nothing_written() -> Iterator[None]:
    try:
        yield
    except ConfigError as error:
        raise RevstoreError(f"{error} (nothing was written)") from error
