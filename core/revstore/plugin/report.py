"""Plugin status reports for listings."""

from __future__ import annotations

import msgspec

from revstore.common.extras import install_hint, package_name, requirements_by_extra
from revstore.hookspecs import Plugin
from revstore.plugin.sources import CORE_DISTRIBUTION, IN_PROCESS


class PluginReport(msgspec.Struct, frozen=True):
    """One line of ``revstore plugins list``."""

    name: str
    kind: str
    """Empty if the module could not be loaded."""
    distribution: str
    version: str
    status: str
    """``ok``, ``driver missing``, ``shadowed``, ``conflict`` or ``broken``."""
    summary: str
    detail: str = ""
    """The problem and how to fix it; empty if there is none."""
    module: str = ""
    builtin: bool = False


def missing_requirements(plugin: Plugin, distribution: str) -> list[str]:
    """Return the packages in the plugin's extra that are not installed.

    This reads only metadata, so no driver is imported.
    """
    if not plugin.extra or distribution == IN_PROCESS:
        return []
    from importlib import metadata

    names = map(package_name, requirements_by_extra(distribution).get(plugin.extra, []))
    return [name for name in names if not any(metadata.distributions(name=name))]


def install_advice(plugin: Plugin, distribution: str) -> str:
    if not plugin.extra:
        return f"see the {distribution} documentation"
    package = CORE_DISTRIBUTION if distribution == IN_PROCESS else distribution
    return f"install it with: {install_hint(plugin.extra, package)}"
