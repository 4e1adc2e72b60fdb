"""Certificate revocation lists (RFC 5280, section 5), in PEM or DER format."""

from __future__ import annotations

import os
from functools import lru_cache
from typing import Any

from revstore.common.extras import x509_package
from revstore.errors import ConfigError
from revstore_net.certificates import Certificate


def revoked(path: str, certificate: Certificate) -> str:
    """Return why a certificate is revoked; empty if it is valid.

    A changed file applies at once. While the file cannot be read, all certificates are
    rejected.
    """
    try:
        crl = read_list(path)
    except ConfigError as exc:
        return str(exc)
    serial = int(str(certificate.get("serialNumber", "0")), 16)
    if crl.get_revoked_certificate_by_serial_number(serial) is None:
        return ""
    return f"its serial number {serial:x} is revoked"


def read_list(path: str) -> Any:
    """Read a revocation list with the package cryptography.

    Raises:
        ConfigError: the file cannot be read, or the package is missing.
    """
    try:
        facts = os.stat(path)
        return _parsed(path, facts.st_mtime_ns, facts.st_size, facts.st_ino)
    except OSError as exc:
        reason = exc.strerror or str(exc)
        raise ConfigError(
            f"cannot read the revocation list {path!r}: {reason}"
        ) from exc
    except ValueError as exc:
        raise ConfigError(f"{path!r} contains no revocation list: {exc}") from exc


@lru_cache(maxsize=8)
def _parsed(path: str, *_stamp: int) -> Any:
    """Return the list, parsed again if the file has changed."""
    x509 = x509_package("a revocation list")
    with open(path, "rb") as file:
        data = file.read()
    if b"-----BEGIN" in data:
        return x509.load_pem_x509_crl(data)
    return x509.load_der_x509_crl(data)
