"""Lists the installed plugins of every kind that has a contract, listeners included."""

from __future__ import annotations

import os
from collections.abc import Iterator

from msgspec.structs import replace

from revstore.plugin.listeners import load_listeners
from revstore.plugin.manager import PluginManager
from revstore.plugin.report import PluginReport
from revstore.plugin.sources import CORE_DISTRIBUTION

LISTENER = "listener"


def installed_plugins(manager: PluginManager) -> list[PluginReport]:
    """Return the manager's plugins and then the listeners, even unusable ones."""
    return [*manager.all(), *_listener_reports()]


def _listener_reports() -> Iterator[PluginReport]:
    for source, plugin in load_listeners(os.environ):
        report = PluginReport(
            name=source.name,
            kind=LISTENER,
            distribution=source.distribution,
            version=source.version,
            status="broken",
            summary="",
            module=source.module,
            builtin=source.distribution == CORE_DISTRIBUTION,
        )
        if isinstance(plugin, str):
            yield replace(report, detail=plugin)
        else:
            sentence = plugin.flags[plugin.name].description.partition(". ")[0]
            summary = sentence.removesuffix(".")
            yield replace(report, name=plugin.name, status="ok", summary=summary)
