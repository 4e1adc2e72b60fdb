"""Certificate name and revocation checks, matching etcd (Go's crypto/x509).

Certificates are in the format returned by ``ssl.SSLObject.getpeercert``. The
``*_error`` functions return the reason a certificate is rejected, or "" if it is valid.

The common name identifies a user or member, never a host. A host must match a subject
alternative name (SAN) of the same type, IP or DNS. ``*.`` matches exactly one label.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from revstore.common.extras import import_x509
from revstore.common.resolver import normalize_ip
from revstore.errors import ConfigError
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsOptions
from revstore_net.watched_files import WatchedFiles

Certificate = Mapping[str, Any]


class CertificateRules:
    """The allow lists and the revocation list for verified certificates."""

    def __init__(self, options: TlsOptions | PeerTls) -> None:
        """Read the revocation list, if there is one. Raises: ConfigError."""
        self._options = options
        self.crl: WatchedFiles[Any] | None = None
        if path := options.crl_file:
            load = partial(_read_crl, import_x509("a revocation list"), path)
            self.crl = WatchedFiles("revocation list", [path], load)

    def error(self, certificate: Certificate) -> str:
        """Check a certificate, without touching any file."""
        options, crl = self._options, self.crl
        error = allow_list_error(
            certificate, options.allowed_cns, options.allowed_hostnames
        )
        if error or crl is None:
            return error
        crl.refresh_soon()
        if crl.error:
            return crl.error  # Fail closed while the file is unreadable.
        serial = int(str(certificate.get("serialNumber", "0")), 16)
        if crl.value.get_revoked_certificate_by_serial_number(serial) is None:
            return ""
        return f"its serial number {serial:x} has been revoked"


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
    name = host.lower().rstrip(".")
    return bool(name) and any(
        _matches(pattern.lower().rstrip("."), name)
        for pattern in dns_names(certificate)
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


def _read_crl(x509: Any, path: str) -> Any:
    """Read a PEM or DER revocation list (RFC 5280, section 5). Raises: ConfigError."""
    try:
        data = Path(path).read_bytes()
        if b"-----BEGIN" in data:
            return x509.load_pem_x509_crl(data)
        return x509.load_der_x509_crl(data)
    except OSError as exc:
        reason = exc.strerror or str(exc)
        raise ConfigError(
            f"cannot read the revocation list {path!r}: {reason}"
        ) from exc
    except ValueError as exc:
        raise ConfigError(f"{path!r} contains no revocation list: {exc}") from exc


def _host_names(certificate: Certificate) -> list[str]:
    return dns_names(certificate) + _alt_names(certificate, "IP")


def _alt_names(certificate: Certificate, kind: str) -> list[str]:
    alt_names = certificate.get("subjectAltName", ())
    return [str(name) for key, name in alt_names if str(key).startswith(kind)]


def _matches(pattern: str, name: str) -> bool:
    if pattern.startswith("*."):
        label, _, rest = name.partition(".")
        return bool(label) and rest == pattern[2:]
    return pattern == name
