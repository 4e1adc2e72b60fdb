"""Certificates with any key type, names, usage and issuer."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from ipaddress import ip_address
from itertools import count
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage

PEM = serialization.Encoding.PEM
USAGES = {
    "server": Usage.SERVER_AUTH,
    "client": Usage.CLIENT_AUTH,
    "any": Usage.ANY_EXTENDED_KEY_USAGE,
}
CURVES = {"P-256": ec.SECP256R1, "P-384": ec.SECP384R1, "P-521": ec.SECP521R1}
_numbers = count(1)


@dataclass
class Identity:
    """A certificate and its key, which are also in the files ``crt`` and ``key``."""

    certificate: x509.Certificate
    private_key: Any
    crt: str
    key: str

    @property
    def pair(self) -> tuple[str, str]:
        return self.crt, self.key

    def issue(self, *names: str, **options: Any) -> Identity:
        """Sign a certificate; see ``make_identity`` for the options."""
        return make_identity(Path(self.crt).parent, *names, issuer=self, **options)

    def with_chain(self, *issuers: Identity) -> Identity:
        """Return this identity with more certificates in its file."""
        path = Path(self.crt).with_name(f"chain{next(_numbers)}.crt")
        path.write_bytes(
            b"".join(i.certificate.public_bytes(PEM) for i in (self, *issuers))
        )
        return Identity(self.certificate, self.private_key, str(path), self.key)

    def copy_to(self, crt: str | Path, key: str | Path) -> None:
        """Replace two files with this identity's, each one atomically."""
        for source, target in ((self.crt, crt), (self.key, key)):
            new = Path(f"{target}.new")
            new.write_bytes(Path(source).read_bytes())
            new.replace(target)

    def revoke(self, *revoked: Identity) -> bytes:
        """Return a revocation list in DER format."""
        now = datetime.now(UTC)
        builder = x509.CertificateRevocationListBuilder(
            self.certificate.subject, now, now + timedelta(days=1)
        )
        for identity in revoked:
            serial = identity.certificate.serial_number
            entry = x509.RevokedCertificateBuilder(serial, now).build()
            builder = builder.add_revoked_certificate(entry)
        signed = builder.sign(self.private_key, hashes.SHA256())
        return signed.public_bytes(serialization.Encoding.DER)


def make_identity(
    directory: Path,
    *names: str,
    issuer: Identity | None = None,
    ca: bool = False,
    common_name: str = "",
    organization: str = "test",
    key_type: str = "P-256",
    usages: Sequence[str] = (),
    days: tuple[int, int] = (-1, 2),
    extensions: Sequence[Any] = (),
) -> Identity:
    """Create a certificate for hosts, addresses and URIs, valid for ``days`` from now."""
    number, key, now = next(_numbers), make_key(key_type), datetime.now(UTC)
    subject = x509.Name.from_rfc4514_string(
        f"CN={common_name or f'identity {number}'},O={organization}"
    )
    builder = x509.CertificateBuilder(
        issuer.certificate.subject if issuer else subject,
        subject,
        key.public_key(),
        x509.random_serial_number(),
        *((now + timedelta(days=offset)).replace(tzinfo=None) for offset in days),
    ).add_extension(x509.BasicConstraints(ca, None), critical=True)
    extensions = list(extensions)
    if names:
        extensions.append(x509.SubjectAlternativeName(map(_alt_name, names)))
    if usages:
        extensions.append(x509.ExtendedKeyUsage([USAGES[usage] for usage in usages]))
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    signer = issuer.private_key if issuer else key
    digest = None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    certificate = builder.sign(signer, digest)
    crt, key_file = directory / f"{number}.crt", directory / f"{number}.key"
    crt.write_bytes(certificate.public_bytes(PEM))
    key_file.write_bytes(key_pem(key))
    return Identity(certificate, key, str(crt), str(key_file))


def make_key(key_type: str) -> Any:
    """Return a key for a curve's name, "Ed25519" or "RSA-BITS"."""
    if key_type in CURVES:
        return ec.generate_private_key(CURVES[key_type]())
    if key_type == "Ed25519":
        return ed25519.Ed25519PrivateKey.generate()
    return _rsa_key(int(key_type.removeprefix("RSA-")))


def key_pem(key: Any, *, traditional: bool = False, password: bytes = b"") -> bytes:
    """Serialize a private key as PKCS #8, or as PKCS #1 or SEC 1."""
    formats = serialization.PrivateFormat
    encryption: Any = serialization.NoEncryption()
    if password:
        encryption = serialization.BestAvailableEncryption(password)
    key_format = formats.TraditionalOpenSSL if traditional else formats.PKCS8
    return bytes(key.private_bytes(PEM, key_format, encryption))


@cache
def _rsa_key(bits: int) -> Any:
    return rsa.generate_private_key(65537, bits)


def _alt_name(name: str) -> x509.GeneralName:
    if "://" in name:
        return x509.UniformResourceIdentifier(name)
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        return x509.DNSName(name)
