"""Writes certificates byte by byte, so that they can break any rule."""

from __future__ import annotations

import ssl
import time
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, padding, rsa

from tests.support.tls.certificates import make_key

UTF8, PRINTABLE, T61, IA5, VISIBLE, UNIVERSAL, BMP = 12, 19, 20, 22, 26, 28, 30
NULL, TRUE = b"\x05\x00", b"\x01\x01\xff"
DAY_S = 86_400
DIGESTS = {"SHA256": 1, "SHA384": 2, "SHA512": 3, "SHA224": 4}
"""The last number of each digest's object identifier."""


def tlv(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    size = len(content).to_bytes((len(content).bit_length() + 7) // 8 or 1)
    prefix = bytes([0x80 + len(size)]) if len(content) >= 0x80 else b""
    return bytes([tag]) + prefix + size + content


def seq(*parts: bytes) -> bytes:
    return tlv(0x30, *parts)


def integer(number: int, tag: int = 2) -> bytes:
    size = max(number, ~number).bit_length() // 8 + 1
    return tlv(tag, number.to_bytes(size, signed=True))


def oid(dotted: str) -> bytes:
    first, second, *rest = map(int, dotted.split("."))
    content = b""
    for arc in (40 * first + second, *rest):
        shifts = reversed(range(0, arc.bit_length() or 1, 7))
        content += bytes(arc >> n & 0x7F | (0x80 if n else 0) for n in shifts)
    return tlv(6, content)


def attribute(value: bytes, tag: int = UTF8, kind: str = "2.5.4.3") -> bytes:
    """Return a part of a name, by default a common name."""
    return seq(oid(kind), tlv(tag, value))


def name(*attributes: bytes) -> bytes:
    return seq(*(tlv(0x31, part) for part in attributes))


def extension(kind: str, value: bytes, critical: bool = False) -> bytes:
    return seq(oid(kind), TRUE if critical else b"", tlv(4, value))


def moment(days: float) -> bytes:
    when = time.gmtime(time.time() + days * DAY_S)
    text = time.strftime("%Y%m%d%H%M%SZ", when).encode()
    return tlv(23, text[2:]) if when.tm_year < 2050 else tlv(24, text)


def new_key(kind: str) -> Any:
    others = {
        "P-224": lambda: ec.generate_private_key(ec.SECP224R1()),
        "secp256k1": lambda: ec.generate_private_key(ec.SECP256K1()),
        "brainpool": lambda: ec.generate_private_key(ec.BrainpoolP256R1()),
        "Ed448": ed448.Ed448PrivateKey.generate,
        "RSA-e3": _small_exponent_key,
    }
    return others[kind]() if kind in others else make_key(kind)


@cache
def _small_exponent_key() -> Any:
    return rsa.generate_private_key(3, 2048)


@dataclass
class Draft:
    """A certificate that is not signed yet. Extensions are by object identifier."""

    subject: bytes
    serial: int
    extensions: dict[str, bytes]
    key: Any = field(default_factory=lambda: new_key("P-256"))
    version: int = 3
    validity: tuple[bytes, bytes] = field(
        default_factory=lambda: (moment(-1), moment(2))
    )
    digest: str = "SHA256"
    pss_salt: int | None = None
    issuer_name: bytes = b""
    """Overrides the issuer's subject."""
    signer: Any = None
    """Overrides the issuer's key."""
    is_compressed: bool = False

    def set(self, kind: str, value: bytes, critical: bool = False) -> None:
        self.extensions[kind] = extension(kind, value, critical)

    def sign(self, issuer: Draft) -> bytes:
        """Return the certificate in DER format."""
        key = self.signer or issuer.key
        algorithm, arguments = self._scheme(key)
        extensions = tlv(0xA3, seq(*self.extensions.values()))
        body = seq(
            tlv(0xA0, integer(self.version - 1)) if self.version != 1 else b"",
            integer(self.serial),
            algorithm,
            self.issuer_name or issuer.subject,
            seq(*self.validity),
            self.subject,
            self._key_info(),
            extensions if self.extensions else b"",
        )
        return seq(body, algorithm, tlv(3, b"\0", key.sign(body, *arguments)))

    def _key_info(self) -> bytes:
        public, formats = self.key.public_key(), serialization.PublicFormat
        if self.is_compressed and getattr(public, "key_size", 0) == 256:
            point = public.public_bytes(
                serialization.Encoding.X962, formats.CompressedPoint
            )
            algorithm = seq(oid("1.2.840.10045.2.1"), oid("1.2.840.10045.3.1.7"))
            return seq(algorithm, tlv(3, b"\0", point))
        return public.public_bytes(
            serialization.Encoding.DER, formats.SubjectPublicKeyInfo
        )

    def _scheme(self, key: Any) -> tuple[bytes, tuple[Any, ...]]:
        digest, number = getattr(hashes, self.digest)(), DIGESTS.get(self.digest)
        if isinstance(key, ec.EllipticCurvePrivateKey):
            last = f"3.{number % 4 + 1}" if number else "1"
            return seq(oid(f"1.2.840.10045.4.{last}")), (ec.ECDSA(digest),)
        if not isinstance(key, rsa.RSAPrivateKey):
            is_448 = isinstance(key, ed448.Ed448PrivateKey)
            return seq(oid(f"1.3.101.{112 + is_448}")), ()
        if self.pss_salt is None or not number:
            kind = oid(f"1.2.840.113549.1.1.{10 + number if number else 5}")
            return seq(kind, NULL), (padding.PKCS1v15(), digest)
        hash_id = seq(oid(f"2.16.840.1.101.3.4.2.{number}"), NULL)
        parameters = seq(
            tlv(0xA0, hash_id),
            tlv(0xA1, seq(oid("1.2.840.113549.1.1.8"), hash_id)),
            tlv(0xA2, integer(self.pss_salt)),
        )
        pss = padding.PSS(padding.MGF1(digest), self.pss_salt)
        return seq(oid("1.2.840.113549.1.1.10"), parameters), (pss, digest)


CRL_FLAWS = "version 1", "algorithm", "issuer", "reason", "number", "authority key"


def revocation_list(
    issuer: Draft, serials: list[int], days: int = 1, flaw: str = ""
) -> bytes:
    """Return a list in DER format, whose next update is due in ``days``."""
    algorithm = seq(oid("1.2.840.10045.4.3.2"))
    entries = [seq(integer(serial), moment(-3)) for serial in serials]
    if flaw == "reason":
        entries.append(seq(integer(7), moment(-3), seq(extension("2.5.29.21", NULL))))
    extra = {
        "number": extension("2.5.29.20", NULL),
        "authority key": extension("2.5.29.35", seq(), True),
    }.get(flaw)
    body = seq(
        b"" if flaw == "version 1" else integer(1),
        seq(oid("1.2.840.10045.4.3.3")) if flaw == "algorithm" else algorithm,
        name(attribute(b"\xff")) if flaw == "issuer" else issuer.subject,
        moment(-2),
        moment(days),
        seq(*entries) if entries else b"",
        tlv(0xA0, seq(extra)) if extra else b"",
    )
    signature = issuer.key.sign(body, ec.ECDSA(hashes.SHA256()))
    return seq(body, algorithm, tlv(3, b"\0", signature))


def pem(der: bytes) -> bytes:
    return ssl.DER_cert_to_PEM_cert(der).encode()
