"""``revstore ctl export`` and ``import``."""

from __future__ import annotations

import codecs
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import IO, Any

import click
import msgspec

from revstore.cli import output
from revstore.errors import ConfigError, RevstoreError, UsageError
from revstore.interfaces.plugin_tools import escape, unescape, wrong_kind
from revstore_commands.ctl.commands.consent import ask_to_write
from revstore_commands.ctl.commands.history import explain_revisions
from revstore_commands.ctl.commands.lost_leases import warn_of_permanent
from revstore_commands.ctl.commands.progress import show_progress
from revstore_commands.ctl.commands.session import (
    Session,
    command,
    execute,
    with_connection_options,
)
from revstore_commands.ctl.commands.signals import cancel_on_sigterm
from revstore_commands.ctl.commands.values import Int64Range, count_keys, ttl_seconds
from revstore_commands.ctl.transfer import target
from revstore_commands.ctl.transfer.base64_choice import Base64
from revstore_commands.ctl.transfer.export import export_keys
from revstore_commands.ctl.transfer.importer import Existing, Importer, Leases
from revstore_commands.ctl.transfer.records import TTL_MAX_S
from revstore_commands.ctl.transfer.staging import ReadOptions, StagedFile, stage_file

_STANDARD_STREAM = "-"


@command(None, "export", unbounded=True, stored=True)
@click.argument("file", type=click.Path(allow_dash=True, readable=False))
@click.option(
    "--prefix",
    default="",
    type=unescape,
    metavar="PREFIX",
    help="Export only the keys that start with it.",
)
@click.option(
    "--rev", default=0, type=Int64Range(0), help="Revision (default: current)."
)
@click.option(
    "--format",
    "file_format",
    type=click.Choice(target.FORMATS),
    help="Default: by the extension of FILE, or else jsonl.",
)
@click.option("--force", is_flag=True, help="Replace FILE even if it is not an export.")
async def export(
    session: Session,
    file: str,
    prefix: bytes,
    rev: int,
    file_format: str | None,
    force: bool,
) -> None:
    """Write keys and values at one revision to FILE; - is standard output.

    FILE is replaced only when the export is complete, and .gz compresses it. History,
    users and roles are not exported; 'snapshot save' makes a full backup.
    """
    form = target.choose_format(file, file_format)
    if to_stdout := file == _STANDARD_STREAM or target.is_standard_output(file):
        if form.name == "parquet" and sys.stdout.isatty():
            raise UsageError("Parquet is binary; name a file, or redirect the output")
    else:
        target.check_is_file_name(file)
        target.check_is_outside(file, session.flags.source)
        if not force:
            target.check_is_replaceable(Path(file))
        if not prefix and file_format is None:
            await _check_is_no_prefix(session, file)
    opened = (
        nullcontext(sys.stdout.buffer) if to_stdout else target.replace_file(Path(file))
    )
    shown = not (to_stdout and sys.stdout.isatty())
    async with explain_revisions(session, prefix):
        with cancel_on_sigterm(), opened as stream, show_progress(shown) as progress:
            result = await export_keys(
                session.client,
                stream,
                prefix,
                revision=rev,
                form=form,
                progress=progress,
            )
    output.warn(*filter(None, [form.warning]), *result.warnings)
    if not to_stdout:
        leased = f" ({result.leased_keys:,} with a lease)" if result.leased_keys else ""
        counts = {"keys": result.keys, "leased_keys": result.leased_keys}
        session.print(
            {"file": file, "revision": result.revision, **counts},
            f"exported {count_keys(result.keys)}{leased} at revision {result.revision} "
            f"to {escape(file)}",
        )


async def _check_is_no_prefix(session: Session, file: str) -> None:
    """Warn if a name without an extension is also a folder of keys."""
    if Path(file).suffix:
        return
    folder = unescape(file) + b"/"
    async for _ in session.client.range(prefix=folder, limit=1, keys_only=True):
        advice = target.prefix_advice(f"{file}/")
        if not Path(file).parent.is_dir():
            raise UsageError(f"'{escape(file)}' is a prefix, not a file name; {advice}")
        output.warn(f"the file '{escape(file)}' gets all keys; {advice}")


class _InputFile(click.File):
    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> IO[Any]:
        if value != _STANDARD_STREAM and os.path.isdir(value):
            raise UsageError(wrong_kind(Path(value), "a file of keys"))
        return super().convert(value, param, ctx)


def _text_encoding(name: str) -> str:
    try:
        "".encode(name)  # Unlike a lookup, this rejects codecs such as base64.
        b"a".decode(name, "replace")
        return codecs.lookup(name).name
    except LookupError:
        hint = "; see --base64" * ("64" in name)
        raise ValueError(
            f"{name!r} is not a text encoding, such as cp1252{hint}"
        ) from None


@with_connection_options
@click.command("import")
@click.argument("file", type=_InputFile("rb"))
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
    help="For a key with a lease: skip it, detach it, keep the ID, or grant a new lease "
    "with the same TTL (default: fail).",
)
@click.option(
    "--lease-ttl",
    type=ttl_seconds,
    metavar="TTL",
    help="With --leases=new, for leases whose TTL is not in FILE, or that had ended.",
)
@click.option(
    "--base64",
    type=click.Choice([choice.value for choice in Base64]),
    help="The fields that hold base64 (default: detected).",
)
@click.option(
    "--encoding",
    type=_text_encoding,
    metavar="NAME",
    help="The encoding of text that is not Unicode, such as cp1252.",
)
@click.option(
    "--allow-empty-values",
    is_flag=True,
    help="Accept the output of 'get' although all its values are empty.",
)
@click.option("--yes", "-y", is_flag=True, help="Write keys despite objections.")
@click.option("--dry-run", is_flag=True, help="Run the checks, but write no key.")
def import_keys(
    file: IO[bytes],
    existing: str,
    leases: str,
    lease_ttl: int | None,
    yes: bool,
    dry_run: bool,
    **reading: Any,
) -> int:
    """Write the keys in FILE; - is standard input.

    FILE is an export, 'get -w json' of etcdctl or revstore, 'consul kv export', JSON such
    as {"key": "a", "value": "1"}, or CSV with the columns key and value; gzip is unpacked.
    The whole file is checked before any key is written, and a renderer's objection needs
    your consent. An interrupted import can safely be run again.
    """
    policies = Existing(existing), Leases(leases)
    if lease_ttl is not None and policies[1] is not Leases.NEW:
        raise UsageError("--lease-ttl needs --leases=new")
    if lease_ttl is not None and not 0 < lease_ttl <= TTL_MAX_S:
        raise UsageError(f"--lease-ttl must be from 1 to {TTL_MAX_S:,} seconds")
    options = ReadOptions(
        Base64(reading["base64"]) if reading["base64"] else None,
        reading["encoding"],
        reading["allow_empty_values"],
    )

    async def run(session: Session) -> None:
        with cancel_on_sigterm():
            with _nothing_written(), show_progress() as progress:
                importer = Importer(session.client, staged, *policies, progress)
                await importer.check(is_dry_run=dry_run)
            # A progress bar would run into these lines.
            objections = list(importer.objections.lines())
            output.warn(*objections)
            warn_of_permanent(importer.permanent_count)
            if not dry_run:
                if objections and not yes:
                    ask_to_write()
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
            staged = stack.enter_context(stage_file(file, source, options, progress))
        if lease_ttl is not None:
            staged.fill_ttls(lease_ttl)
        output.warn(*(f"{source} {text}" for text in _warnings(staged, policies[1])))
        return execute(run, unbounded=True)


def _warnings(staged: StagedFile, leases: Leases) -> Iterator[str]:
    yield from staged.findings.warnings.values()
    if next(staged.records(), None) is None:
        yield "has no keys"
    if leases is Leases.NEW and staged.findings.has_rounded_leases:
        yield "has lease IDs that look rounded, as by jq, so some leases may be merged"
    if leases is Leases.NEW and any(each.ttl_s == 0 for each in staged.leased()):
        yield "has keys whose lease had ended; they are skipped without --lease-ttl"


async def _write(importer: Importer) -> None:
    try:
        with show_progress() as progress:
            importer.progress = progress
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
