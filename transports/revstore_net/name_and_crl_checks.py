"""Certificate name and revocation checks, matching etcd (Go's crypto/x509).

Certificates are in the format returned by ``ssl.SSLObject.getpeercert``. The
``*_error`` functions return the reason a certificate is rejected, or "" if it is valid.

The common name identifies a user or member, never a host. A host must match a subject
alternative name (SAN) of the same type, IP or DNS. ``*.`` matches exactly one label.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from revstore.common.extras import import_x509
from revstore.errors import ConfigError
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsOptions

Certificate = Mapping[str, Any]


def common_name(certificate: Certificate | None) -> str:
    """Return the last common name, or "" if there is none."""
    last = ""
    for part in (certificate or {}).get("subject", ()):
        for key, value in part:
            if key == "commonName":
                last = str(value)
    return last


def valid_for(certificate: Certificate, host: str) -> bool:
    """Return True if the certificate is valid for a host name or an IP address."""
    address = _normalize_ip(host)
    if address:
        return any(
            _normalize_ip(name) == address for name in _alt_names(certificate, "IP")
        )
    name = host.lower().rstrip(".")
    return bool(name) and any(
        _matches(pattern.lower().rstrip("."), name)
        for pattern in _alt_names(certificate, "DNS")
    )


def certificate_error(rules: TlsOptions | PeerTls, certificate: Certificate) -> str:
    """Check a verified certificate against the allow lists and the CRL."""
    error = allow_list_error(certificate, rules.allowed_cns, rules.allowed_hostnames)
    if error or not rules.crl_file:
        return error
    try:
        crl = read_crl(rules.crl_file)
    except ConfigError as exc:
        return str(exc)  # Fail closed while the file is unreadable.
    serial = int(str(certificate.get("serialNumber", "0")), 16)
    if crl.get_revoked_certificate_by_serial_number(serial) is None:
        return ""
    return f"its serial number {serial:x} has been revoked"


def allow_list_error(
    certificate: Certificate, names: Sequence[str], hosts: Sequence[str]
) -> str:
    """Check the common name and host name allow lists. Empty lists are ignored."""
    if names and common_name(certificate) not in names:
        return "its common name is not allowed"
    if hosts and not any(valid_for(certificate, host) for host in hosts):
        return "it is not valid for any allowed host name"
    return ""


def address_error(certificate: Certificate, hosts: Iterable[str]) -> str:
    """Check that the SANs, if there are any, match one of ``hosts``, as etcd does."""
    if not certificate.get("subjectAltName"):
        return ""
    if any(valid_for(certificate, host) for host in hosts):
        return ""
    return "it is not valid for the caller's address"


def read_crl(path: str) -> Any:
    """Read a PEM or DER revocation list (RFC 5280, section 5). Raises: ConfigError."""
    try:
        return _parse_crl(path, file_stamp(path))
    except OSError as exc:
        reason = exc.strerror or str(exc)
        raise ConfigError(
            f"cannot read the revocation list {path!r}: {reason}"
        ) from exc
    except ValueError as exc:
        raise ConfigError(f"{path!r} contains no revocation list: {exc}") from exc


def file_stamp(path: str) -> tuple[int, int, int]:
    """Return a value that changes whenever the file does. Raises: OSError."""
    stat = os.stat(path)
    return stat.st_mtime_ns, stat.st_size, stat.st_ino


@lru_cache(maxsize=8)
def _parse_crl(path: str, _stamp: object) -> Any:
    x509 = import_x509("a revocation list")
    data = Path(path).read_bytes()
    if b"-----BEGIN" in data:
        return x509.load_pem_x509_crl(data)
    return x509.load_der_x509_crl(data)


def _alt_names(certificate: Certificate, kind: str) -> list[str]:
    alt_names = certificate.get("subjectAltName", ())
    return [str(name) for key, name in alt_names if str(key).startswith(kind)]


def _normalize_ip(text: str) -> str:
    try:
        return str(ip_address(text.strip().strip("[]")))
    except ValueError:
        return ""


def _matches(pattern: str, name: str) -> bool:
    if pattern.startswith("*."):
        label, _, rest = name.partition(".")
        return bool(label) and rest == pattern[2:]
    return pattern == name
