"""TLS credentials and client certificates for the grpcio server.

Certificates can be rotated without a restart: each handshake uses the current files.
If they are invalid, the server keeps using the old certificate.
"""

from __future__ import annotations

import ssl
from functools import lru_cache
from typing import Any

import grpc

from revstore.common.extras import import_x509
from revstore.errors import ConfigError
from revstore.interfaces.transport import TlsOptions
from revstore_net.name_and_crl_checks import Certificate, CertificateRules
from revstore_net.tls import load_pair, read_pem, server_context
from revstore_net.watched_files import WatchedFiles


def server_credentials(
    options: TlsOptions,
) -> tuple[grpc.ServerCredentials, CertificateRules | None]:
    """Return the credentials and the rules for clients. Raises: ConfigError.

    As in etcd, a trusted CA makes client certificates mandatory.
    """
    limits = options.limits
    if (
        limits.min_version == "TLS1.3"
        or limits.max_version == "TLS1.2"
        or limits.cipher_suites
    ):
        raise ConfigError(
            "grpcio cannot restrict TLS versions or cipher suites; remove "
            "tls-min-version, tls-max-version and cipher-suites, or use another "
            "transport"
        )
    # Validate the files first, because grpcio's own error messages are unhelpful.
    context = server_context(options)
    ca = None
    if options.trusted_ca_file:
        import_x509("a client certificate with the grpcio transport")
        ca = read_pem("trusted CA file", options.trusted_ca_file)

    def load() -> grpc.ServerCertificateConfiguration:
        certificate = read_pem("certificate file", options.cert_file)
        key = read_pem("key file", options.key_file)
        scratch = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        load_pair(scratch, options.cert_file, options.key_file)
        return grpc.ssl_server_certificate_configuration([(key, certificate)], ca)

    files = WatchedFiles("certificate", (options.cert_file, options.key_file), load)
    current = files.value

    def reload() -> grpc.ServerCertificateConfiguration | None:
        # grpcio calls this before each handshake, serially, on its own threads.
        nonlocal current
        files.refresh_blocking()
        if context.rules is not None and context.rules.crl is not None:
            context.rules.crl.refresh_blocking()
        previous, current = current, files.value
        return None if current is previous else current

    credentials = grpc.dynamic_ssl_server_credentials(
        current,
        reload,  # type: ignore[arg-type] # None means no change
        require_client_authentication=ca is not None,
    )
    return credentials, context.rules


def client_certificate(context: Any) -> Certificate:
    """Return the caller's verified certificate, or {} if there is none."""
    # grpcio exposes only one common name and omits SAN types, so parse it ourselves.
    pems = context.auth_context().get("x509_pem_cert")
    return _parse_certificate(pems[0]) if pems else {}


@lru_cache(maxsize=1000)  # Parsing a certificate takes longer than a whole call.
def _parse_certificate(pem: bytes) -> Certificate:
    """Convert a certificate to the ``ssl`` module's format, or {} if malformed."""
    x509: Any = import_x509("a certificate")
    try:
        certificate = x509.load_pem_x509_certificate(pem)
        common_names = certificate.subject.get_attributes_for_oid(
            x509.NameOID.COMMON_NAME
        )
        names: Any = ()
        for extension in certificate.extensions:
            if isinstance(extension.value, x509.SubjectAlternativeName):
                names = extension.value
    except ValueError:
        return {}
    kinds = {x509.DNSName: "DNS", x509.IPAddress: "IP Address"}
    return {
        "serialNumber": f"{certificate.serial_number:X}",
        "subject": [[("commonName", str(cn.value))] for cn in common_names],
        "subjectAltName": [
            (kinds.get(type(name), "other"), str(name.value)) for name in names
        ],
    }
