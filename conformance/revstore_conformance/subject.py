"""Finds a plugin by name, and the checks of its kind."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from revstore.errors import PluginError, UsageError
from revstore.plugin.kinds import KINDS
from revstore.plugin.manager import PluginManager

if TYPE_CHECKING:
    from revstore_conformance.harness import PluginUnderTest

Check = Callable[..., Any]


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """The plugin to test, and the settings of the run."""

    kind: str
    module: str
    name: str
    distribution: str = ""
    version: str = ""
    display_name: str = ""
    """Name on the command line: NAME or KIND:NAME."""
    options: Mapping[str, Any] = {}
    seed: int = 0
    quick: bool = False

    def checks(self) -> dict[str, Check]:
        """Checks for this kind by name, in the order in which they run."""
        from revstore_conformance.harness import short_name

        checks = import_module(f"revstore_conformance.{self.kind}.suite").CHECKS
        return {short_name(check): check for check in checks}

    def harness(self, root: Path, **settings: Any) -> PluginUnderTest:
        """Load the plugin; its files are created in ``root``."""
        recordable: PluginUnderTest = import_module(
            f"revstore_conformance.{self.kind}.suite"
        ).Harness(
            self.module,
            root,
            self.options,
            name=self.name,
            seed=self.seed,
            quick=self.quick,
            display_name=self.display_name or self.name,
            **settings,
        )
        return recordable


def find(display_name: str, **settings: Any) -> Subject:
    """Find an installed plugin by NAME, or by KIND:NAME if several kinds use the name.

    Raises:
        PluginError: there is no such plugin, or it cannot be loaded.
        UsageError: the name is ambiguous.
    """
    kind, _, name = display_name.rpartition(":")
    manager = PluginManager()
    reports = [p for p in manager.all() if p.name == name and kind in ("", p.kind)]
    if not reports:
        names = ", ".join(sorted({plugin.name for plugin in manager.all()}))
        raise PluginError(f"unknown plugin {display_name!r}; installed: {names}")
    report = reports[0]
    if report.status not in ("ok", "driver missing"):
        raise PluginError(f"{display_name}: {report.detail}")
    if len(reports) > 1:
        matches = [f"{report.kind}:{report.name}" for report in reports]
        raise UsageError(f"{display_name!r} is ambiguous; use {' or '.join(matches)}")
    assert report.kind in KINDS
    return Subject(
        kind=report.kind,
        module=report.module,
        name=name,
        distribution=report.distribution,
        version=report.version,
        display_name=display_name,
        **settings,
    )
