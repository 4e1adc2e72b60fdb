"""``revstore ctl snapshot``."""

from __future__ import annotations

from pathlib import Path

import click

from revstore.cli import output
from revstore.errors import UsageError
from revstore.interfaces.plugin_tools import format_decimal_size
from revstore_commands.ctl.commands import CONNECTION_OPTIONS, Flags, simple
from revstore_commands.ctl.commands.session import Session, command
from revstore_commands.ctl.commands.values import format_size


@click.group()
def snapshot() -> None:
    """Save and inspect snapshots.

    To create a data directory from one, run 'revstore restore'.
    """


@command(snapshot, "save", unbounded=True)
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
async def save(session: Session, file: Path) -> None:
    """Download a member's snapshot, verify it, and atomically save it to FILE."""
    if len(session.client.endpoints) > 1:
        raise UsageError(
            "a snapshot is taken from one member: use one endpoint, for example "
            f"--endpoints {session.client.endpoints[0]}"
        )
    size = await session.client.backup(file)
    session.print(
        {"file": str(file), "bytes": size},
        f"{format_size(size)} saved to {file}",
        simple=[f"Snapshot saved at {file}"],
    )


@snapshot.command(params=list(CONNECTION_OPTIONS))
@click.argument("file", type=click.Path(path_type=Path))
@click.make_pass_decorator(Flags, ensure=True)
def status(flags: Flags, file: Path) -> None:
    """Verify a snapshot file, and show its hash, revision, keys and size.

    No server is needed. The figures are those of 'etcdutl snapshot status'.
    """
    from revstore.cli.files import summarize_backup

    report, is_bare = summarize_backup(file)
    if is_bare:
        output.warn(f"{file} has no checksum, so only its structure was verified")
    size = report["totalSize"]
    cells = (
        f"{report['hash']:x}",
        report["revision"],
        report["totalKey"],
        format_decimal_size(size) if flags.output == "simple" else format_size(size),
        report["version"],
    )
    lines = output.table(("HASH", "REVISION", "KEYS", "SIZE", "VERSION"), [cells])
    is_simple = flags.output == "simple"
    output.result(
        flags.output == "json", report, [simple.row(*cells)] if is_simple else lines
    )
