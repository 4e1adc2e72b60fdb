"""The question that precedes a write, unless ``--yes`` has answered it."""

from __future__ import annotations

import click

from revstore.errors import RevstoreError
from revstore_commands.ctl.commands.signals import interruptible


def ask_to_write() -> None:
    """Return if the user agrees. Raises: RevstoreError."""
    try:
        with interruptible():
            is_agreed = click.confirm("Write this?", err=True)
    except click.Abort:  # Ctrl-C, or the end of the input.
        click.echo(err=True)
        is_agreed = False
    if not is_agreed:
        raise RevstoreError("nothing was written; answer y, or add --yes")
