"""Certificates and their keys, kept in memory.

A new CA needs a new OpenSSL context, and that needs the key pair again. Its files may
be half replaced at that moment, so the context is loaded from the last valid copy.
"""

from __future__ import annotations

import os
import ssl
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import NoReturn

from revstore.errors import ConfigError
from revstore_net.sources import Source, open_source
from revstore_net.trust_files import earliest_expiry


@dataclass(frozen=True, slots=True)
class KeyPair:
    """The contents of a certificate file and a key file."""

    cert_file: str
    key_file: str
    certificate: bytes
    key: bytes = field(repr=False)
    expires_at: float | None

    def load_into(self, context: ssl.SSLContext) -> None:
        """Make a context present this certificate. Raises: ConfigError."""
        try:
            with ExitStack() as stack:
                cert_path = _in_memory(self.certificate, stack) or self.cert_file
                key_path = _in_memory(self.key, stack) or self.key_file
                context.load_cert_chain(cert_path, key_path, self._reject_password)
        except OSError as error:
            reason = getattr(error, "reason", None) or error
            raise ConfigError(
                f"certificate {self.cert_file!r} and key {self.key_file!r} cannot be "
                f"used together: {reason}"
            ) from error

    def _reject_password(self) -> NoReturn:
        # OpenSSL would prompt for the password on the terminal.
        raise ConfigError(
            f"the key file {self.key_file!r} is encrypted; "
            "decrypt it with 'openssl pkey'"
        )


def watch_pair(owner: object, cert_file: str, key_file: str) -> Source[KeyPair]:
    """Load a certificate and its key; see ``open_source``. Raises: ConfigError."""

    def parse(contents: tuple[bytes, ...], _is_reload: bool) -> KeyPair:
        certificate, key = contents
        expires_at = earliest_expiry(certificate)
        pair = KeyPair(cert_file, key_file, certificate, key, expires_at)
        pair.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        return pair

    files = {"certificate file": cert_file, "key file": key_file}
    return open_source(owner, "certificate", files, parse)


def _in_memory(content: bytes, stack: ExitStack) -> str:
    """Return the path of a copy in memory, or "" if the system cannot provide one.

    Python loads keys only from paths, and a temporary file would put the key on disk.
    """
    if not hasattr(os, "memfd_create"):
        return ""
    with suppress(OSError):
        file = stack.enter_context(os.fdopen(os.memfd_create("tls"), "wb"))
        file.write(content)
        file.flush()
        path = f"/proc/self/fd/{file.fileno()}"
        if os.path.exists(path):
            return path
    return ""
