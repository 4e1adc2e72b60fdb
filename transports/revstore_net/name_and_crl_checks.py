"""Certificate name and revocation checks, matching etcd (Go's crypto/x509).

Certificates are in the format of ``ssl.SSLObject.getpeercert``; see ``tls.describe``.
The ``*_error`` functions return why a certificate is rejected, or "" if it is valid.

The common name identifies a user or member, never a host. A host must match a subject
alternative name (SAN) of the same type, IP or DNS. ``*.`` matches exactly one label.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from revstore.interfaces.peers import PeerTls
from revstore.interfaces.plugin_tools import normalize_ip
from revstore.interfaces.transport import TlsOptions

if TYPE_CHECKING:
    from revstore_net.sources import Source
    from revstore_net.trust_files import Revoked
    from revstore_net.watched_files import WatchedFiles

Certificate = Mapping[str, Any]

_HOST_NAME = re.compile(r"\w[\w-]*(\.\w[\w-]*)*", re.ASCII)


class CertificateRules:
    """The allow lists and the revocation list for verified certificates."""

    def __init__(self, options: TlsOptions | PeerTls) -> None:
        """Read the revocation list, if there is one. Raises: ConfigError."""
        # A string is a sequence too, and would allow each of its substrings.
        self._names, self._hosts = (
            (allowed,) if allowed and isinstance(allowed, str) else allowed
            for allowed in (options.allowed_cns, options.allowed_hostnames)
        )
        self.crl: WatchedFiles[Source[Revoked]] | None = None
        if options.crl_file:
            from revstore_net.trust_files import watch_revoked
            from revstore_net.watched_files import WatchedFiles

            # It has its own check, so that a certificate on a hung mount cannot
            # delay a revocation.
            revoked = watch_revoked(options, options.crl_file)
            self.crl = WatchedFiles([revoked], lambda: revoked)

    def error(self, certificate: Certificate) -> str:
        """Check a certificate, without touching any file."""
        error, crl = allow_list_error(certificate, self._names, self._hosts), self.crl
        if error or crl is None:
            return error
        crl.refresh_soon()
        source = crl.value
        if reason := source.error:
            return reason  # Fail closed while the file is unreadable.
        for serial in certificate["serialNumbers"]:
            if serial in source.value.serials:
                return f"the serial number {serial:x} has been revoked"
        return ""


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
    address = normalize_ip(host.partition("%")[0])
    if address:
        return any(
            normalize_ip(name) == address for name in _alt_names(certificate, "IP")
        )
    return host.isascii() and any(
        _matches(pattern.lower(), host.lower()) for pattern in dns_names(certificate)
    )


def dns_names(certificate: Certificate) -> list[str]:
    """Return the DNS SANs."""
    return _alt_names(certificate, "DNS")


def host_error(certificate: Certificate, host: str) -> str:
    """Check that a server's certificate is valid for the host that was dialed."""
    if valid_for(certificate, host):
        return ""
    kind = "IP address" if normalize_ip(host) else "host name"
    names = ", ".join(map(repr, _host_names(certificate)))
    if not names:
        return f"it has no subject alternative name; reissue it for {host!r}"
    return f"{kind} mismatch: it is valid for {names}, not {host!r}"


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
    """Check that the DNS and IP SANs, if any, match one of ``hosts``, as etcd does."""
    if not _host_names(certificate):
        return ""
    if any(valid_for(certificate, host) for host in hosts):
        return ""
    return "it is not valid for the caller's address"


def _host_names(certificate: Certificate) -> list[str]:
    return dns_names(certificate) + _alt_names(certificate, "IP")


def _alt_names(certificate: Certificate, kind: str) -> list[str]:
    alt_names = certificate.get("subjectAltName", ())
    return [str(name) for key, name in alt_names if str(key).startswith(kind)]


def _matches(pattern: str, host: str) -> bool:
    name = host.removesuffix(".")
    if not _HOST_NAME.fullmatch(name):
        return pattern == host and bool(name)
    _, dot, parent = name.partition(".")
    return pattern in (host, name) or (bool(dot) and pattern == f"*.{parent}")
