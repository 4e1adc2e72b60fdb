"""Reads a key file: 32 random bytes on each line, in base64 or hex, and ``#`` comments.

No message quotes the file, because even an invalid line may be most of a key.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode
from pathlib import Path

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import read_text

_HEX = re.compile("[0-9a-fA-F]{64}")
_BASE64 = re.compile("[0-9A-Za-z+/_-]{43}=?")
_PADDING = " \t\u00a0\"'"
_FORMAT = "a key is 32 random bytes in base64 or hex, as from 'openssl rand -base64 32'"


def read_keys(name: str) -> list[bytes]:
    """Return the keys of a file in order, at least one. Raises: ConfigError."""
    if not name:
        raise ConfigError(
            "layer 'encrypt' needs its key: pass --set encrypt.key-file=FILE, or "
            "layer={'encrypt': {'key_file': FILE}} in Python"
        )
    if _parse(name) and not Path(name).exists():
        raise ConfigError("key-file takes the path of a file, not the key itself")
    try:
        text = read_text(name, comments=True)
    except ConfigError as exc:
        raise ConfigError(f"the key file {exc}; {_FORMAT}") from None
    keys = []
    for number, line in enumerate(text.split("\n"), 1):
        if not (word := line.partition("#")[0].strip(_PADDING)):
            continue
        if (key := _parse(word)) is None:
            raise ConfigError(f"line {number} of {name} is not a key; {_FORMAT}")
        keys.append(key)
    if not keys:
        raise ConfigError(f"the key file {name} has no key; {_FORMAT}")
    return keys


def _parse(word: str) -> bytes | None:
    if _HEX.fullmatch(word):
        return bytes.fromhex(word)
    if _BASE64.fullmatch(word):
        return urlsafe_b64decode(word.rstrip("=") + "=")  # It reads both alphabets.
    return None
