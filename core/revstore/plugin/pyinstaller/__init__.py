"""Hooks that show PyInstaller the plugins, kernels and other modules loaded by name."""

from __future__ import annotations

import os
from collections.abc import Iterable

from revstore.common import kernels
from revstore.plugin.sources import CORE_DISTRIBUTION, FEATURES, installed_sources
from revstore.public_names import NAMES

BASE_PACKAGES = (
    "revstore",
    "revstore_http2",
    "revstore_net",
    "revstore_member.state",
    "revstore_member.replica",
    "revstore_member.backup",
    "revstore_library.embedded",
)
"""No entry point names these, and they load kernels or other modules by name."""


def hook_dirs() -> list[str]:
    """PyInstaller calls this through an entry point."""
    return [os.path.dirname(__file__)]


def collect(
    groups: Iterable[str], unused: Iterable[str]
) -> tuple[list[str], list[tuple[str, str]]]:
    """Return the modules and data files of revstore and of these groups' plugins.

    The packages in ``unused`` are left out, unless the program imports them.
    """
    from PyInstaller.utils import hooks

    prefixes = tuple(f"{package}." for package in unused)

    def is_used(module: str) -> bool:
        return not f"{module}.".startswith(prefixes)

    # PyInstaller follows the imports of these, but cannot see who loads them.
    modules = [origin for origins in NAMES.values() for origin in origins]
    modules += FEATURES.values()
    for package in BASE_PACKAGES:
        modules += hooks.collect_submodules(package, is_used)
    files = hooks.copy_metadata(CORE_DISTRIBUTION)
    for group in groups:
        for source in installed_sources(os.environ, group):
            modules.append(source.module)
            files += hooks.copy_metadata(source.distribution)
            package = source.module.rpartition(".")[0]
            if package and is_used(package):
                modules += hooks.collect_submodules(package)
                files += hooks.collect_data_files(package, excludes=["**/*.pyx"])
    if kernels.status() != kernels.IN_USE:
        # A bundle cannot tell that its kernels are outdated. It loads none of them
        # if this one is missing.
        prefixes += ("revstore.common.spans_kernel.",)
    return list(filter(is_used, modules)), files
