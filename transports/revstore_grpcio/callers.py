"""Checks client certificates for the grpcio server.

grpcio has no hook in the handshake, so each call is checked. It also hides the path
that it verified, so we search for one.

As on the other transports, a connection outlives its CA. Each handshake requires a
current CA, so a call that only a former CA vouches for is on an older connection.
"""

from __future__ import annotations

import ssl
import time
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any

import msgspec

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


class _Trust(msgspec.Struct, frozen=True):
    current: list[Parsed]
    former: list[Parsed]


class _Accepted(msgspec.Struct, frozen=True):
    """A valid chain."""

    certificate: Certificate
    expiry: float
    """The time when its last path expires."""
    trust: _Trust


class Callers:
    """The trusted CAs and the rules for clients."""

    def __init__(self, rules: CertificateRules | None) -> None:
        """Raises: ConfigError if cryptography is not installed."""
        import_x509("a client certificate with the grpcio transport")
        self._trust = _Trust([], [])
        self._rules = rules
        self._accepted: OrderedDict[tuple[bytes, bytes], _Accepted] = OrderedDict()
        """The latest chains, because checking one takes longer than a whole call."""

    def trust(self, certificates: Sequence[bytes]) -> None:
        """Replace the trusted CAs. Any thread may call this."""
        current = list(map(parse_certificate, certificates))
        known = *self._trust.current, *self._trust.former
        self._trust = _Trust(current, [ca for ca in known if ca not in current])

    def check(self, context: Any) -> str:
        """Return the caller's common name. Raises: ValueError, if it is rejected."""
        facts = context.auth_context()
        if "x509_pem_cert" not in facts:
            return ""  # The URL has no TLS.
        issuers = facts.get("x509_pem_cert_chain", [b""])[0]
        accepted = self._look_up((facts["x509_pem_cert"][0], issuers))
        # As in etcd, a connection outlives its certificate. But grpcio checks nothing
        # when it resumes a session, and does not say when that happened.
        may_be_resumed = facts.get("ssl_session_reused") != [b"false"]
        if may_be_resumed and time.time() > accepted.expiry:
            raise ValueError("it or one of its issuers has expired")
        if self._rules and (reason := self._rules.error(accepted.certificate)):
            raise ValueError(reason)
        return common_name(accepted.certificate)

    def _look_up(self, chain: tuple[bytes, bytes]) -> _Accepted:
        """Check a chain, unless the current CAs have accepted it. Raises: ValueError."""
        trust, accepted = self._trust, self._accepted.get(chain)
        if accepted is None or accepted.trust is not trust:
            accepted = self._accepted[chain] = _accept(b"".join(chain), trust, accepted)
            if len(self._accepted) > CHAINS_MAX:
                self._accepted.popitem(last=False)
        self._accepted.move_to_end(chain)
        return accepted


def _accept(chain: bytes, trust: _Trust, earlier: _Accepted | None) -> _Accepted:
    """Check a chain in PEM format. Raises: ValueError."""
    blocks = chain.decode().split(_END)[:-1]
    sent = parse_sent(ssl.PEM_cert_to_DER_cert(b.lstrip() + _END) for b in blocks)
    paths = _trusted_paths(sent, trust.current) or _trusted_paths(sent, trust.former)
    now = time.time()
    reason = "no trusted CA signed it with a supported algorithm"
    expiries = []
    for path in paths:
        reason = path_error(path, CLIENT_AUTH, now)
        if not reason:
            expiries.append(min(link.not_after for link in path))
    if expiries:
        return _Accepted(describe(sent), max(expiries), trust)
    if earlier is not None and now > earlier.expiry:
        # It has expired since. A reload must not cut off the connections that use it.
        return msgspec.structs.replace(earlier, trust=trust)
    raise ValueError(reason)


def _trusted_paths(sent: list[Parsed], trusted: list[Parsed]) -> list[list[Parsed]]:
    """Return the paths from the first certificate to one of ``trusted``."""

    def extensions(path: list[Parsed]) -> Iterator[list[Parsed]]:
        yield path
        if path[-1] not in trusted:
            for issuer in (*trusted, *sent[1:]):
                if issuer not in path and _is_signed_by(path[-1], issuer):
                    yield from extensions([*path, issuer])

    candidates = islice(extensions(sent[:1]), CANDIDATES_MAX)
    return [path for path in candidates if path[-1] in trusted]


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
