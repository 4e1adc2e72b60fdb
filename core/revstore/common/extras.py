"""Optional packages: importing them, and telling users how to install them."""

from __future__ import annotations

import importlib
import importlib.util
import re
import shlex
import sys
from importlib import metadata
from pathlib import Path
from typing import Any

from revstore.errors import ConfigError

_EXTRA_MARKER = re.compile(r"""extra\s*==\s*["']([^"']+)["']""")
_PIPX_MARKER_FILE = "pipx_metadata.json"


def install_hint(extra: str, distribution: str = "revstore") -> str:
    """Return a shell command that adds an extra to this installation.

    The command names the extra's own packages. ``revstore[extra]`` would make the
    installer look for revstore on PyPI, where it is not published.
    """
    fallback = f"{distribution}[{extra}]" if extra else distribution
    return install_command(*_requirements(distribution, extra) or [fallback])


def install_command(*packages: str) -> str:
    """Return a shell command that installs packages for the running interpreter."""
    prefix = Path(sys.prefix)
    if (prefix / _PIPX_MARKER_FILE).exists():
        command = ["pipx", "inject", prefix.name]
    elif importlib.util.find_spec("pip") is None:
        # uv creates environments without pip.
        command = ["uv", "pip", "install", "--python", sys.executable]
    else:
        command = [sys.executable, "-m", "pip", "install"]
    return shlex.join([*command, *packages])


def import_x509(purpose: str) -> Any:
    """Import ``cryptography.x509``; raise ConfigError if it is not installed."""
    try:
        return importlib.import_module("cryptography.x509")
    except ImportError as exc:
        hint = f"run: {install_hint('tls')}"
        raise ConfigError(f"{purpose} needs the cryptography package; {hint}") from exc


def _requirements(distribution: str, extra: str) -> list[str]:
    """Return the requirements that an installed distribution lists for an extra."""
    try:
        declared = metadata.requires(distribution) or []
    except metadata.PackageNotFoundError:
        return []
    found = []
    for line in declared:
        requirement, _, marker = line.partition(";")
        if extra in _EXTRA_MARKER.findall(marker):
            found.append(requirement.strip())
    return found
