"""Reads the certificate of a caller into the form used by the module ``ssl``.

grpcio returns only one of several common names, and no kinds of alternative names, so
the certificate itself is parsed.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from revstore.common.extras import x509_package
from revstore_net.certificates import Certificate

_CERTIFICATES_MAX = 1_000
"""Maximum number of cached certificates; parsing one takes longer than a call."""


def certificate_of_caller(context: Any) -> Certificate | None:
    """Return the verified certificate of a call; None if there is none."""
    pems = context.auth_context().get("x509_pem_cert")
    return read_certificate(pems[0]) if pems else None


@lru_cache(_CERTIFICATES_MAX)
def read_certificate(pem: bytes) -> Certificate:
    """Parse a certificate; the result is empty if it is malformed."""
    x509: Any = x509_package("a certificate")
    try:
        certificate = x509.load_pem_x509_certificate(pem)
        common = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
        names: Any = ()
        for extension in certificate.extensions:
            if isinstance(extension.value, x509.SubjectAlternativeName):
                names = extension.value
    except ValueError:
        return {}
    kinds = {x509.DNSName: "DNS", x509.IPAddress: "IP Address"}
    return {
        "serialNumber": f"{certificate.serial_number:X}",
        "subject": [[("commonName", str(cn.value))] for cn in common],
        "subjectAltName": [
            (kinds.get(type(name), "other"), str(name.value)) for name in names
        ],
    }
