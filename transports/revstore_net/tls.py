"""Builds TLS contexts from PEM files.

Invariants:

1. All files are validated before listening or connecting. A missing or invalid file
   raises a ConfigError that includes its path.
2. As in etcd, certificates can be rotated without a restart: each new connection uses
   the current files, or the old certificate if they are invalid. Trusted CAs are only
   read at startup.
3. A client with a rejected certificate fails the handshake. Peers are checked after the
   handshake instead, so that we can send them the reason.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from revstore.common import logs
from revstore.common.ciphers import openssl_ciphers
from revstore.errors import ConfigError
from revstore.interfaces.channel import ChannelTls
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsLimits, TlsOptions
from revstore_net.name_and_crl_checks import (
    Certificate,
    certificate_error,
    file_stamp,
    read_crl,
)

_log = logs.get(__name__)

VERSIONS = {
    "": ssl.TLSVersion.MAXIMUM_SUPPORTED,
    "TLS1.2": ssl.TLSVersion.TLSv1_2,
    "TLS1.3": ssl.TLSVersion.TLSv1_3,
}


Verifier = Callable[[Certificate], str]
"""Returns the reason a CA-signed certificate is rejected, or "" to accept it."""


class CertificateFiles:
    """Detects changes to a certificate and key file (invariant 2)."""

    def __init__(self, cert_file: str, key_file: str) -> None:
        self.cert_file = cert_file
        self.key_file = key_file
        self._stamp = self._stat()

    def changed(self) -> bool:
        """Return True if a new, valid key pair has been written since the last call."""
        stamp = self._stat()
        if stamp == self._stamp:
            return False
        self._stamp = stamp
        try:
            # Try a scratch context first, since a failed load clobbers the old pair.
            scratch = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            _load_pair(scratch, self.cert_file, self.key_file)
        except ConfigError as exc:
            _log.error(
                "cannot reload the certificate; keeping the current one",
                error=f"{exc}",
            )
            return False
        _log.info("reloaded the certificate", file=self.cert_file)
        return True

    def _stat(self) -> object:
        try:
            return file_stamp(self.cert_file), file_stamp(self.key_file)
        except OSError:
            return None


class _VerifyingSSLObject(ssl.SSLObject):
    """A connection that checks the remote certificate at the end of the handshake."""

    def do_handshake(self) -> None:
        super().do_handshake()
        verifier = self.context.verifier  # type: ignore[attr-defined] # a FileContext
        reason = verifier(self.getpeercert() or {}) if verifier else ""
        if reason:
            raise ssl.SSLCertVerificationError(f"certificate rejected: {reason}")


class FileContext(ssl.SSLContext):
    """A context that reloads its certificate when the files change (invariant 2)."""

    sslobject_class = _VerifyingSSLObject

    verifier: Verifier | None = None
    _files: CertificateFiles | None = None

    def load_and_watch(self, cert_file: str, key_file: str) -> None:
        """Load a certificate and watch its files for changes."""
        self._files = CertificateFiles(cert_file, key_file)
        _load_pair(self, cert_file, key_file)

    def apply_limits(self, limits: TlsLimits) -> None:
        """Restrict the TLS versions and cipher suites."""
        self.minimum_version = VERSIONS[limits.min_version or "TLS1.2"]
        self.maximum_version = VERSIONS[limits.max_version]
        if limits.cipher_suites:
            try:
                self.set_ciphers(openssl_ciphers(limits.cipher_suites))
            except ssl.SSLError as error:
                names = ", ".join(limits.cipher_suites)
                raise ConfigError(
                    f"the TLS library supports none of the cipher suites {names}"
                ) from error

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """Reload the certificate if needed; called for every new connection."""
        files = self._files
        if files is not None and files.changed():
            with suppress(ConfigError):  # The files changed again in the meantime.
                _load_pair(self, files.cert_file, files.key_file)
        return super().wrap_bio(*args, **kwargs)


def server_context(options: TlsOptions, alpn: Sequence[str] = ()) -> FileContext:
    """Create the context for serving clients."""
    context = _server_context(options, alpn, options.client_cert_auth)
    context.verifier = client_verifier(options)
    return context


def client_verifier(options: TlsOptions) -> Verifier | None:
    """Return the verifier for client certificates, or None if there are no rules."""
    return partial(certificate_error, options) if _has_rules(options) else None


def client_context(tls: ChannelTls, alpn: Sequence[str] = ()) -> FileContext:
    """Create a client context, which trusts the system CAs by default."""
    context = FileContext(ssl.PROTOCOL_TLS_CLIENT)
    if alpn:
        context.set_alpn_protocols(alpn)
    if tls.trusted_ca_file:
        _load_ca(context, tls.trusted_ca_file)
    else:
        context.load_default_certs()
    if tls.cert_file:
        context.load_and_watch(tls.cert_file, tls.key_file)
    if tls.insecure_skip_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def peer_contexts(
    options: PeerTls, alpn: Sequence[str] = ()
) -> tuple[FileContext, FileContext]:
    """Create the server and client contexts for peer connections."""
    server = _server_context(options, alpn)
    client_tls = ChannelTls(
        options.trusted_ca_file,
        options.client_cert_file or options.cert_file,
        options.client_key_file or options.key_file,
        insecure_skip_verify=options.self_signed,
    )
    client = client_context(client_tls, alpn)
    client.apply_limits(options.limits)
    return server, client


def _has_rules(options: TlsOptions | PeerTls) -> bool:
    return bool(options.allowed_cns or options.allowed_hostnames or options.crl_file)


def _server_context(
    options: TlsOptions | PeerTls, alpn: Sequence[str], cert_auth: bool = False
) -> FileContext:
    """Create a server context. A trusted CA makes client certificates mandatory."""
    if (cert_auth or _has_rules(options)) and not options.trusted_ca_file:
        raise ConfigError(
            "certificates cannot be verified without a trusted CA file; specify the CA "
            "that issued them"
        )
    context = FileContext(ssl.PROTOCOL_TLS_SERVER)
    if alpn:
        context.set_alpn_protocols(alpn)
    context.apply_limits(options.limits)
    context.load_and_watch(options.cert_file, options.key_file)
    if options.trusted_ca_file:
        _load_ca(context, options.trusted_ca_file)
        context.verify_mode = ssl.CERT_REQUIRED
    if options.crl_file:
        read_crl(options.crl_file)
    return context


def _load_pair(context: ssl.SSLContext, cert_file: str, key_file: str) -> None:
    for what, path in (("certificate file", cert_file), ("key file", key_file)):
        read_pem(what, path)
    try:
        context.load_cert_chain(cert_file, key_file)
    except ssl.SSLError as error:
        raise ConfigError(
            f"certificate {cert_file!r} and key {key_file!r} cannot be "
            f"used together: {error.reason or error}"
        ) from error


def _load_ca(context: ssl.SSLContext, path: str) -> None:
    read_pem("trusted CA file", path)
    try:
        context.load_verify_locations(path)
    except ssl.SSLError as error:
        raise ConfigError(
            f"trusted CA file {path!r} contains no certificate: {error.reason or error}"
        ) from error


def read_pem(what: str, path: str) -> bytes:
    """Read a file; ``what`` describes it in the error message."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        reason = error.strerror or str(error)
        raise ConfigError(f"cannot read the {what} {path!r}: {reason}") from error
