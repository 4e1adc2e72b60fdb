"""Checks the names in certificates like etcd (Go's crypto/x509).

Certificates have the form that ``ssl.SSLObject.getpeercert`` returns.

Invariants:

1. The common name is the name of a user or a member, never of a host.
2. A host must match an alternative name of its kind: an IP address for an address, a
   DNS name for a name. ``*.`` stands for exactly one label.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address
from typing import Any

Certificate = Mapping[str, Any]


def common_name(certificate: Certificate | None) -> str:
    """Return the common name; empty if there is none, the last if there are several."""
    last = ""
    for part in (certificate or {}).get("subject", ()):
        for key, value in part:
            if key == "commonName":
                last = str(value)
    return last


def valid_for(certificate: Certificate, host: str) -> bool:
    """Return True if the certificate is valid for a host name or an IP address."""
    address = _address(host)
    if address:
        return any(_address(name) == address for name in _names(certificate, "IP"))
    name = host.lower().rstrip(".")
    return bool(name) and any(
        _matches(pattern.lower().rstrip("."), name)
        for pattern in _names(certificate, "DNS")
    )


def not_allowed(
    certificate: Certificate, names: Sequence[str], hosts: Sequence[str]
) -> str:
    """Return why a certificate matches neither list; empty if it is allowed.

    ``names`` are common names. An empty list allows everything.
    """
    if names and common_name(certificate) not in names:
        return "its common name is not an allowed one"
    if hosts and not any(valid_for(certificate, host) for host in hosts):
        return "it is not valid for an allowed host name"
    return ""


def not_from(certificate: Certificate, hosts: Iterable[str]) -> str:
    """Return why a certificate is not valid for these hosts; empty if it is.

    A certificate without host names is valid for all hosts, as in etcd.
    """
    if not certificate.get("subjectAltName"):
        return ""
    if any(valid_for(certificate, host) for host in hosts):
        return ""
    return "it is not valid for the address of the caller"


def _names(certificate: Certificate, kind: str) -> list[str]:
    """Return the alternative names of one kind, DNS or IP."""
    alt_names = certificate.get("subjectAltName", ())
    return [str(name) for key, name in alt_names if str(key).startswith(kind)]


def _address(text: str) -> str:
    try:
        return str(ip_address(text.strip().strip("[]")))
    except ValueError:
        return ""


def _matches(pattern: str, name: str) -> bool:
    if pattern.startswith("*."):
        label, _, rest = name.partition(".")
        return bool(label) and rest == pattern[2:]
    return pattern == name
