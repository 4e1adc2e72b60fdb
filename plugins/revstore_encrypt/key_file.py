"""Reads a key file: 32 random bytes on each line, in base64 or hex, and ``#`` comments.

No message quotes the file, because even an invalid line may be most of a key.
"""

from __future__ import annotations

import os
import re
from base64 import urlsafe_b64decode
from pathlib import Path

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import read_text

_HEX = re.compile("[0-9a-fA-F]{64}")
_BASE64 = re.compile("[0-9A-Za-z+/_-]{43}=?")
_KEY_IN_PATH = re.compile(r"[0-9a-fA-F]{64}|[\w+/-]{40}=|(?:[A-Z][0-9a-z+/_-]*){6}")
"""Paths have the characters of base64 too, but rarely its padding or as many capitals."""
_PADDING = " \t\u00a0\"'"
_FORMAT = "a key is 32 random bytes in base64 or hex, as from 'openssl rand -base64 32'"


def read_keys(path: Path) -> list[bytes]:
    """Return the keys of a file in order, at least one. Raises: ConfigError."""
    if not os.path.exists(path) and _KEY_IN_PATH.search(f"{path}"):
        raise ConfigError(
            "the key file does not exist; key-file takes the path of a file, not the "
            "key itself"
        )
    if os.path.exists(path) and path.is_fifo():
        raise ConfigError(
            f"the key file {path} is a pipe, but it is read more than once; to keep the "
            "key off the disk, write it to a file in memory, such as one in /dev/shm"
        )
    try:
        text = read_text(path, comments=True)
    except ConfigError as exc:
        raise ConfigError(f"the key file {exc}; {_FORMAT}") from None
    keys = []
    for number, line in enumerate(text.split("\n"), 1):
        if not (word := line.partition("#")[0].strip(_PADDING)):
            continue
        if (key := _parse(word)) is None:
            raise ConfigError(f"line {number} of {path} is not a key; {_FORMAT}")
        keys.append(key)
    if not keys:
        raise ConfigError(f"the key file {path} has no key; {_FORMAT}")
    return keys


def _parse(word: str) -> bytes | None:
    if _HEX.fullmatch(word):
        return bytes.fromhex(word)
    if _BASE64.fullmatch(word):
        return urlsafe_b64decode(word.rstrip("=") + "=")  # It reads both alphabets.
    return None
