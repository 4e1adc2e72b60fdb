"""Registers the "encrypt" layer."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec

from revstore.errors import ConfigError
from revstore.hookspecs import LayerPlugin, hookimpl
from revstore.interfaces.layer import Layer


class EncryptOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Options for the "encrypt" layer."""

    key_file: Path | None = None
    """A file with one key on each line. The first one encrypts, and all decrypt."""


def make_layer(options: EncryptOptions) -> Layer:
    from revstore_encrypt.cipher import Encryption
    from revstore_encrypt.key_file import read_keys

    if options.key_file is None:
        raise ConfigError(
            "layer 'encrypt' needs its key: pass --set encrypt.key-file=FILE, or "
            "layer={'encrypt': {'key_file': FILE}} in Python"
        )
    return Encryption(read_keys(options.key_file), options.key_file)


@hookimpl
def revstore_register_layer(register: Callable[[LayerPlugin], None]) -> None:
    register(
        LayerPlugin(
            name="encrypt",
            summary="Encrypts values at rest with AES-256-GCM.",
            options=EncryptOptions,
            extra="encrypt",
            factory=make_layer,
        )
    )
