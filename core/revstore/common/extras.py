"""Optional packages, imported when a setting needs them."""

from __future__ import annotations

import importlib
from typing import Any

from revstore.errors import ConfigError


def import_x509(purpose: str) -> Any:
    """Import ``cryptography.x509``; raise ConfigError if it is not installed."""
    try:
        return importlib.import_module("cryptography.x509")
    except ImportError as exc:
        hint = "run: pip install 'revstore[tls]'"
        raise ConfigError(f"{purpose} needs the cryptography package; {hint}") from exc
