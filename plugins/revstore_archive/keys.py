"""Encrypts the archive's objects in the age format (age-encryption.org), through pyrage.

The keys come from ``--archive-key-file``. pyrage is optional, so it is imported on use.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from revstore.errors import ConfigError, PluginError
from revstore.interfaces.plugin_tools import install_hint, read_text

AGE_MAGIC = b"age-encryption.org/"
"""The start of all encrypted data."""


class KeyFile:
    """An age identity file: secret keys, one to a line.

    The first key encrypts, and all of them decrypt. So a key is rotated by putting the
    new one first.
    """

    def __init__(self, path: Path) -> None:
        """Raises: ConfigError, PluginError."""
        self._path = path
        self._age = _import_pyrage()
        self._identities = []
        for number, line in enumerate(read_text(path, comments=True).splitlines(), 1):
            if not (line := line.strip()) or line.startswith("#"):
                continue
            try:
                self._identities.append(self._age.x25519.Identity.from_str(line))
            except self._age.IdentityError:
                raise self._error(f"line {number} is not an age secret key") from None
        if not self._identities:
            raise self._error("it has no key")

    def _error(self, problem: str) -> ConfigError:
        return ConfigError(
            f"cannot use the key file {self._path}: {problem}; create one with "
            "'revstore archive keygen FILE' or age-keygen"
        )

    def encrypt(self, data: bytes) -> bytes:
        return bytes(self._age.encrypt(data, [self._identities[0].to_public()]))

    def decrypt(self, data: bytes) -> bytes:
        """Raises: ConfigError if no key fits."""
        try:
            return bytes(self._age.decrypt(data, self._identities))
        except self._age.DecryptError as exc:
            text = f"no key in {self._path} decrypts this archive ({exc})"
            raise ConfigError(f"{text}; add the key that it was written with") from None


def new_key() -> str:
    """Return the text of a new identity file. Raises: PluginError."""
    identity = _import_pyrage().x25519.Identity.generate()
    return f"# public key: {identity.to_public()}\n{identity}\n"


def _import_pyrage() -> Any:
    try:
        import pyrage
    except ImportError as exc:
        hint = install_hint("archive")
        raise PluginError(f"encryption needs pyrage; install it with: {hint}") from exc
    return pyrage
