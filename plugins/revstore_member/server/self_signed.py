"""Self-signed certificates (etcd: ``auto-tls``)."""

from __future__ import annotations

import os
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from revstore.common.extras import import_x509
from revstore.common.platform import make_durable
from revstore.errors import ConfigError


def self_signed_pair(
    directory: Path, hosts: Iterable[str], years: int
) -> tuple[str, str]:
    """Return the certificate and key paths, generating both files if needed.

    Raises:
        ConfigError: the files cannot be written, or a package is missing.
    """
    certificate, key = directory / "cert.pem", directory / "key.pem"
    try:
        if not (certificate.exists() and key.exists()):
            make_durable(directory)
            certificate_pem, key_pem = _generate(hosts, years)
            # Write the certificate last, so that an incomplete pair is regenerated.
            _write_private(key, key_pem)
            _write_private(certificate, certificate_pem)
    except OSError as exc:
        raise ConfigError(f"cannot write a certificate to {directory}: {exc}") from exc
    return str(certificate), str(key)


def _generate(hosts: Iterable[str], years: int) -> tuple[bytes, bytes]:
    x509 = import_x509("auto-tls")
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, "revstore")])
    now = datetime.now(UTC)
    hosts = dict.fromkeys(hosts) or ("localhost",)
    names = [_subject_alt_name(x509, host) for host in hosts]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now)
        .not_valid_after(now + timedelta(days=365 * years))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    key_bytes = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(pem), key_bytes


def _subject_alt_name(x509: Any, host: str) -> Any:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _write_private(path: Path, data: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with open(descriptor, "wb") as file:
        file.write(data)
