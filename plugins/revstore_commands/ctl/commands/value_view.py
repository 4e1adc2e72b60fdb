"""The options ``--render`` and ``--reveal``, and values printed as they ask."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import click

from revstore import KeyValue
from revstore_commands.ctl.commands.session import (
    CommandFunction,
    Line,
    Session,
    display,
)


def reveal_option(function: CommandFunction) -> CommandFunction:
    text = "Render values with their hidden parts: Secrets' data and managedFields."
    return click.option("--reveal", is_flag=True, help=text)(function)


def render_options(function: CommandFunction) -> CommandFunction:
    """Add the options of a command that prints stored bytes by default."""
    text = "Show Kubernetes objects, JSON, gzip and plugins' formats as readable text."
    return click.option("--render", is_flag=True, help=text)(reveal_option(function))


def is_rendering(options: dict[str, Any]) -> bool:
    return bool(options["render"] or options["reveal"])


@dataclass
class ValueView:
    """Formats values for a command that has ``render_options``."""

    session: Session
    options: dict[str, Any]

    async def fields(self, pair: KeyValue) -> dict[str, Any]:
        """Return the JSON fields that rendering adds."""
        if not is_rendering(self.options):
            return {}
        # Imported here, so that a plain 'get' does not pay for it.
        from revstore_commands.ctl.rendering import render

        reveal = self.options["reveal"]
        shown = await asyncio.to_thread(render, pair.key, pair.value, reveal=reveal)
        return {"rendered": shown and shown._asdict()}

    async def show(self, pair: KeyValue, *, multiline: bool = True) -> Line:
        """Return a pair's value, rendered if that was asked for and is possible."""
        if (shown := (await self.fields(pair)).get("rendered")) is None:
            return self.session.show(pair.value, multiline=multiline)
        text = shown["text"].removesuffix("\n")
        if shown["is_cut"]:
            text += "\n(the value is cut here)"
        if not multiline:
            text = " ".join(text.split())
        return display(text, multiline=multiline)
