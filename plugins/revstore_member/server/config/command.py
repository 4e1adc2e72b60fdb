"""The click command for a command line that takes a server's flags."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

import click

from revstore.plugin.manager import PluginManager
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.flags import COMMAND_FLAGS
from revstore_member.server.config.formats import Format

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

RAW_ARGUMENTS = {"ignore_unknown_options": True, "help_option_names": []}
"""Leaves the flags to ``parse_flags``, because click does not support Go's syntax."""


class ServerFlagsCommand(click.Command):
    """Completes the flags that ``parse_flags`` reads."""

    def complete_word(self, previous: str, incomplete: str) -> list[CompletionItem]:
        """Complete a flag or its value: a plugin, a choice, or else a file."""
        from click.shell_completion import CompletionItem

        flag = previous.lstrip("-") if previous.startswith("-") else ""
        settings = all_settings()
        setting = settings.get(flag)
        candidates: Mapping[str, str | None]
        if incomplete.startswith("-"):
            candidates = {
                f"--{name}": settings[name].description if name in settings else None
                for name in (*settings, *COMMAND_FLAGS)
            }
        elif setting and setting.syntax in (Format.PLUGIN, Format.PLUGINS):
            kind = flag.removeprefix("peer-")
            reports = PluginManager().all()
            candidates = {
                item.name: item.summary for item in reports if item.kind == kind
            }
        elif setting and setting.choices:
            candidates = dict.fromkeys(filter(None, setting.choices))
        else:
            return [CompletionItem(incomplete, type="file")]
        return [
            CompletionItem(word, help=summary)
            for word, summary in candidates.items()
            if word.startswith(incomplete)
        ]
