"""Server credentials from PEM files, which are checked before the server listens.

Certificates can be replaced without a restart: each handshake uses the current files.
If they are invalid, the old certificate stays in use.
"""

from __future__ import annotations

import grpc

from revstore.common.extras import x509_package
from revstore.errors import ConfigError
from revstore.interfaces.transport import TlsLimits, TlsOptions
from revstore_net.tls import CertificateFiles, read_pem, server_context


def server_credentials(options: TlsOptions) -> grpc.ServerCredentials:
    """Make the credentials of a listener.

    A trusted CA makes client certificates mandatory, as in etcd.

    Raises:
        ConfigError: a file is missing or invalid; the message names it.
    """
    check_limits(options.limits)
    # Check the files first: grpcio has no useful error messages for them.
    server_context(options)
    if options.trusted_ca_file:
        x509_package("a client certificate with transport grpcio")
    certificate = read_pem("certificate file", options.cert_file)
    key = read_pem("key file", options.key_file)
    authority = None
    if options.trusted_ca_file:
        authority = read_pem("trusted CA file", options.trusted_ca_file)
    configuration = grpc.ssl_server_certificate_configuration(
        [(key, certificate)], root_certificates=authority
    )
    return grpc.dynamic_ssl_server_credentials(
        configuration,
        _Fetcher(options, authority),  # type: ignore[arg-type] # None: no change
        require_client_authentication=authority is not None,
    )


def check_limits(limits: TlsLimits) -> None:
    """Check that grpcio supports the limits.

    Raises:
        ConfigError: it does not.
    """
    if (
        limits.min_version == "TLS1.3"
        or limits.max_version == "TLS1.2"
        or limits.cipher_suites
    ):
        raise ConfigError(
            "grpcio cannot restrict TLS versions and cipher suites; leave out "
            "tls-min-version, tls-max-version and cipher-suites, or use another "
            "transport"
        )


class _Fetcher:
    """Called before each handshake; returns the files if they have changed.

    grpcio calls it on its own threads, one call at a time.
    """

    def __init__(self, options: TlsOptions, authority: bytes | None) -> None:
        self._files = CertificateFiles(options.cert_file, options.key_file)
        self._authority = authority

    def __call__(self) -> grpc.ServerCertificateConfiguration | None:
        files = self._files
        if not files.replaced():
            return None
        try:
            certificate = read_pem("certificate file", files.cert_file)
            key = read_pem("key file", files.key_file)
        except ConfigError:
            return None  # The files were replaced again in between.
        return grpc.ssl_server_certificate_configuration(
            [(key, certificate)], root_certificates=self._authority
        )
