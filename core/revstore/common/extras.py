"""Optional packages: importing them, and telling users how to install them."""

from __future__ import annotations

import importlib
import importlib.util
import os
import re
import shlex
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from revstore.common import kernels
from revstore.errors import ConfigError

ANY_PROCESSOR = "REVSTORE_ANY_PROCESSOR"
_SSE42_BIT = 1 << 20
"""In the register ECX of CPUID's leaf 1."""
_EXTRA_MARKER = re.compile(r"""extra\s*==\s*["']([^"']+)["']""")
_PIPX_MARKER_FILE = "pipx_metadata.json"
_SOURCE_PLACEHOLDER = "/path/to/revstore"
"""Stands for the user's clone where the metadata does not list the extra's packages."""


def install_hint(extra: str, distribution: str = "revstore") -> str:
    """Return a shell command that adds an extra to this installation.

    The command names the extra's own packages. ``revstore[extra]`` would make the
    installer look for revstore on PyPI, where it is not published.
    """
    source = _SOURCE_PLACEHOLDER if distribution == "revstore" else distribution
    fallback = f"{source}[{extra}]" if extra else source
    return install_command(*requirements_by_extra(distribution).get(extra, [fallback]))


def missing_module_hint(exc: BaseException) -> str:
    """Return the command that installs the module that ``exc`` reports as missing.

    The result is empty for other errors, and for modules that no extra provides.
    """
    if not isinstance(exc, ModuleNotFoundError) or not exc.name:
        return ""
    name = exc.name.replace("_", "-")
    candidates = [
        requirements
        for requirements in requirements_by_extra("revstore").values()
        if name in map(package_name, requirements)
    ]
    return install_command(*min(candidates, key=len)) if candidates else ""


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


def arrow_obstacle() -> str:
    """Return why importing pyarrow would kill this process with SIGILL, or ""."""
    if not _lacks_sse42() or os.environ.get(ANY_PROCESSOR) == "1":
        return ""
    return (
        "pyarrow needs SSE4.2, which this processor lacks; give a virtual machine the "
        f"CPU model x86-64-v2 or host, or set {ANY_PROCESSOR}=1 if your pyarrow was "
        "built for this processor"
    )


@cache
def _lacks_sse42() -> bool:
    is_x86_linux = sys.platform == "linux" and os.uname().machine == "x86_64"
    if not is_x86_linux or kernels.status() == kernels.IN_USE:  # They need it too.
        return False
    # Ask glibc first: under an emulator, /proc describes the host's processor.
    with suppress(ImportError, AttributeError, OSError):
        import ctypes

        first_leaf = ctypes.CDLL(None)["__x86_get_cpuid_feature_leaf"]
        first_leaf.restype = ctypes.POINTER(ctypes.c_uint)
        return not first_leaf(0)[2] & _SSE42_BIT
    with suppress(OSError):
        words = Path("/proc/cpuinfo").read_bytes().split()
        return b"sse2" in words and b"sse4_2" not in words
    return False


def requirements_by_extra(distribution: str) -> dict[str, list[str]]:
    """Return the requirements of each extra of an installed distribution."""
    from importlib import metadata

    try:
        declared = metadata.requires(distribution) or []
    except metadata.PackageNotFoundError:
        return {}
    extras: dict[str, list[str]] = {}
    for line in declared:
        requirement, _, marker = line.partition(";")
        for extra in _EXTRA_MARKER.findall(marker):
            extras.setdefault(extra, []).append(requirement.strip())
    return extras


def package_name(requirement: str) -> str:
    """Return the name in a requirement, without extras and versions."""
    return re.split(r"[^\w.-]", requirement)[0]
