"""Checks client certificates for the grpcio server.

grpcio has no hook in the handshake, so each call is checked. It also hides the path
that it verified, so we search for one.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import islice
from typing import Any

from revstore.interfaces.plugin_tools import import_x509
from revstore_net.name_and_crl_checks import (
    Certificate,
    CertificateRules,
    common_name,
)
from revstore_net.tls import describe
from revstore_net.x509.certificate import Parsed, parse_certificate, parse_sent
from revstore_net.x509.chain import CLIENT_AUTH, path_error

CHAINS_MAX = 1000
CANDIDATES_MAX = 100
"""The number of partial paths that are tried for one chain."""

_END = "-----END CERTIFICATE-----"


class Callers:
    """The trusted CAs and the rules for clients."""

    def __init__(
        self, trusted: Sequence[bytes], rules: CertificateRules | None
    ) -> None:
        """Raises: ConfigError if cryptography is not installed."""
        import_x509("a client certificate with the grpcio transport")
        self._trusted = list(map(parse_certificate, trusted))
        self._rules = rules
        # Checking a chain takes longer than a whole call.
        self._accepted = lru_cache(CHAINS_MAX)(self._accept)

    def check(self, context: Any) -> str:
        """Return the caller's common name. Raises: ValueError, if it is rejected."""
        facts = context.auth_context()
        if "x509_pem_cert" not in facts:
            return ""  # The URL has no TLS.
        issuers = facts.get("x509_pem_cert_chain", [b""])[0]
        certificate, expiry = self._accepted(facts["x509_pem_cert"][0], issuers)
        # As in etcd, a connection outlives its certificate. But grpcio checks nothing
        # when it resumes a session, and does not say when that happened.
        if facts.get("ssl_session_reused") != [b"false"] and time.time() > expiry:
            raise ValueError("it or one of its issuers has expired")
        if self._rules and (reason := self._rules.error(certificate)):
            raise ValueError(reason)
        return common_name(certificate)

    def _accept(self, leaf: bytes, issuers: bytes) -> tuple[Certificate, float]:
        """Return a valid certificate, and the time when its last path expires."""
        blocks = (leaf + issuers).decode().split(_END)[:-1]
        sent = parse_sent(ssl.PEM_cert_to_DER_cert(b.lstrip() + _END) for b in blocks)
        reason, expiries = "no trusted CA signed it with a supported algorithm", []
        for path in islice(self._paths(sent[:1], sent[1:]), CANDIDATES_MAX):
            if path[-1] in self._trusted:
                reason = path_error(path, CLIENT_AUTH, time.time())
                if not reason:
                    expiries.append(min(link.not_after for link in path))
        if not expiries:
            raise ValueError(reason)
        return describe(sent), max(expiries)

    def _paths(self, path: list[Parsed], sent: list[Parsed]) -> Iterator[list[Parsed]]:
        """Yield a path, and every extension of it whose signatures are valid."""
        yield path
        if path[-1] not in self._trusted:
            for issuer in (*self._trusted, *sent):
                if issuer not in path and _is_signed_by(path[-1], issuer):
                    yield from self._paths([*path, issuer], sent)


def _is_signed_by(certificate: Parsed, issuer: Parsed) -> bool:
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec, padding

    if certificate.issuer != issuer.subject or not issuer.key_bits:
        return False
    if certificate.signature_scheme is None:
        return False
    scheme, bits = certificate.signature_scheme
    arguments: tuple[object, ...] = ()
    if bits:
        digest = getattr(hashes, f"SHA{bits}")()
        arguments = {
            "RSA": (padding.PKCS1v15(), digest),
            "PSS": (padding.PSS(padding.MGF1(digest), bits // 8), digest),
            "ECDSA": (ec.ECDSA(digest),),
        }[scheme]
    try:
        key: Any = serialization.load_der_public_key(issuer.key_info)
        key.verify(certificate.signature, certificate.signed_part, *arguments)
    except (InvalidSignature, UnsupportedAlgorithm, TypeError, ValueError):
        return False  # TypeError: the key is for another scheme.
    return True
