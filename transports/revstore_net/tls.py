"""TLS contexts from PEM files.

Invariants:

1. All files are checked before the program listens or connects.
2. Certificates can be replaced without a restart: each new connection uses the current
   files, as in etcd. If they are invalid, the old certificate stays in use. The trusted
   CAs are read only at the start, as in etcd.
3. A client with a rejected certificate fails in the handshake. A member should get the
   reason, so its certificate is checked after the handshake, by ``misfit``.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from revstore.common import logs
from revstore.common.ciphers import openssl_ciphers
from revstore.errors import ConfigError
from revstore.interfaces.channel import ChannelTls
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsLimits, TlsOptions
from revstore_net.certificates import Certificate, not_allowed, not_from
from revstore_net.revocation import read_list, revoked

LOG = logs.get(__name__)

VERSIONS = {
    "": ssl.TLSVersion.MAXIMUM_SUPPORTED,
    "TLS1.2": ssl.TLSVersion.TLSv1_2,
    "TLS1.3": ssl.TLSVersion.TLSv1_3,
}


class CertificateFiles:
    """A certificate and its key, in two files that can be replaced (invariant 2)."""

    def __init__(self, cert_file: str, key_file: str) -> None:
        self.cert_file = cert_file
        self.key_file = key_file
        self._stamp = self._stat()

    def replaced(self) -> bool:
        """Return True if the files contain a new valid pair since the last call.

        Logs each change once.
        """
        stamp = self._stat()
        if stamp == self._stamp:
            return False
        self._stamp = stamp
        try:
            # Load it into another context first: an invalid pair would remove the old
            # one.
            scratch = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            load_pair(scratch, self.cert_file, self.key_file)
        except ConfigError as exc:
            LOG.error(
                "cannot reload the certificate; the current one stays in use",
                error=f"{exc}",
            )
            return False
        LOG.info("reloaded the certificate", file=self.cert_file)
        return True

    def _stat(self) -> object:
        stamps = []
        for path in (self.cert_file, self.key_file):
            try:
                stat = os.stat(path)
            except OSError:
                return None
            stamps.append((stat.st_mtime_ns, stat.st_size, stat.st_ino))
        return stamps


class _CheckedObject(ssl.SSLObject):
    """A connection that checks the remote certificate at the end of the handshake."""

    def do_handshake(self) -> None:
        super().do_handshake()
        objection = self.context.objection  # type: ignore[attr-defined] # a FileContext
        reason = objection(self.getpeercert() or {}) if objection else ""
        if reason:
            raise ssl.SSLCertVerificationError(f"certificate rejected: {reason}")


class FileContext(ssl.SSLContext):
    """A context with the certificate and key of two files (invariant 2)."""

    sslobject_class = _CheckedObject

    objection: Callable[[Certificate], str] | None = None
    """Returns why a verified certificate is rejected (invariant 3), or empty."""

    _files: CertificateFiles | None = None

    def use(self, cert_file: str, key_file: str) -> None:
        """Use this certificate from now on.

        Raises:
            ConfigError: a file is missing or invalid; the message names it.
        """
        self._files = CertificateFiles(cert_file, key_file)
        load_pair(self, cert_file, key_file)

    def limit(self, limits: TlsLimits) -> None:
        """Restrict TLS versions and cipher suites.

        Raises:
            ConfigError: the TLS library supports none of the suites.
        """
        self.minimum_version = VERSIONS[limits.min_version or "TLS1.2"]
        self.maximum_version = VERSIONS[limits.max_version]
        if limits.cipher_suites:
            try:
                self.set_ciphers(openssl_ciphers(limits.cipher_suites))
            except ssl.SSLError as error:
                names = ", ".join(limits.cipher_suites)
                raise ConfigError(
                    "the TLS library of this machine has none of the cipher suites "
                    f"{names}"
                ) from error

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """See ``ssl.SSLContext``; event loops call it for each new connection."""
        files = self._files
        if files is not None and files.replaced():
            with suppress(ConfigError):  # The files were replaced again in between.
                load_pair(self, files.cert_file, files.key_file)
        return super().wrap_bio(*args, **kwargs)


def server_context(options: TlsOptions) -> FileContext:
    """Make the context for clients. A trusted CA makes client certificates mandatory.

    Raises:
        ConfigError: a file is missing or invalid; the message names it.
    """
    _check_authority(
        options,
        options.client_cert_auth or options.allowed_cns or options.allowed_hostnames,
    )
    context = FileContext(ssl.PROTOCOL_TLS_SERVER)
    context.limit(options.limits)
    context.use(options.cert_file, options.key_file)
    if options.trusted_ca_file:
        _load_authority(context, options.trusted_ca_file)
        context.verify_mode = ssl.CERT_REQUIRED
        context.objection = client_objection(options)
    return context


def client_objection(options: TlsOptions) -> Callable[[Certificate], str] | None:
    """Return a function that checks a client's verified certificate.

    It returns the reason to reject it. None if all certificates are accepted.

    Raises:
        ConfigError: the revocation list cannot be read; the message names it.
    """
    if options.crl_file:
        read_list(options.crl_file)
    elif not (options.allowed_cns or options.allowed_hostnames):
        return None

    def objection(certificate: Certificate) -> str:
        return _rejection_reason(
            certificate,
            options.allowed_cns,
            options.allowed_hostnames,
            options.crl_file,
        )

    return objection


def client_context(
    trusted_ca_file: str = "", cert_file: str = "", key_file: str = ""
) -> ssl.SSLContext:
    """Make the context of a client; the default CAs are those of the system.

    Raises:
        ConfigError: a file is missing or invalid; the message names it.
    """
    return _client_context(trusted_ca_file, cert_file, key_file)


def _client_context(authority: str, cert_file: str, key_file: str) -> FileContext:
    context = FileContext(ssl.PROTOCOL_TLS_CLIENT)
    if authority:
        _load_authority(context, authority)
    else:
        context.load_default_certs()
    if cert_file:
        context.use(cert_file, key_file)
    return context


def channel_context(tls: ChannelTls) -> ssl.SSLContext:
    """Make the context of a client's channel.

    Raises:
        ConfigError: a file is missing or invalid; the message names it.
    """
    context = client_context(tls.trusted_ca_file, tls.cert_file, tls.key_file)
    if tls.insecure_skip_verify:
        _disable_verification(context)
    return context


def peer_contexts(options: PeerTls) -> tuple[FileContext, FileContext]:
    """Make the contexts for links between members: (accepting, connecting).

    With a trusted CA both sides need certificates, otherwise only the accepting one.

    Raises:
        ConfigError: a file is missing or invalid; the message names it.
    """
    _check_authority(options, options.allowed_cns or options.allowed_hostnames)
    answering = FileContext(ssl.PROTOCOL_TLS_SERVER)
    answering.use(options.cert_file, options.key_file)
    if options.trusted_ca_file:
        _load_authority(answering, options.trusted_ca_file)
        answering.verify_mode = ssl.CERT_REQUIRED
    calling = _client_context(
        options.trusted_ca_file,
        options.client_cert_file or options.cert_file,
        options.client_key_file or options.key_file,
    )
    if options.self_signed:
        _disable_verification(calling)
    for context in (answering, calling):
        context.limit(options.limits)
    if options.crl_file:
        read_list(options.crl_file)
    return answering, calling


def misfit(
    tls: PeerTls | None, certificate: Certificate | None, hosts: Sequence[str]
) -> str:
    """Return why a connecting member's certificate is rejected, or empty.

    ``hosts`` are the known hosts of the member.
    """
    if tls is None or not certificate:
        # Without TLS or without a trusted CA, connecting members show no certificate.
        return ""
    reason = peer_objection(tls, certificate)
    if not reason and not tls.skip_client_san_verification:
        reason = not_from(certificate, hosts)
    return f"the certificate was rejected: {reason}" if reason else ""


def peer_objection(tls: PeerTls, certificate: Certificate) -> str:
    """Return why the certificate of any member is rejected; empty if it is not."""
    return _rejection_reason(
        certificate, tls.allowed_cns, tls.allowed_hostnames, tls.crl_file
    )


def _check_authority(options: TlsOptions | PeerTls, judges: object) -> None:
    """Check that certificates are requested if there are rules for them."""
    if (judges or options.crl_file) and not options.trusted_ca_file:
        raise ConfigError(
            "certificates cannot be verified without a trusted CA file; set the CA "
            "that signs them"
        )


def _rejection_reason(
    certificate: Certificate, names: Sequence[str], hosts: Sequence[str], crl_file: str
) -> str:
    reason = not_allowed(certificate, names, hosts)
    if not reason and crl_file:
        reason = revoked(crl_file, certificate)
    return reason


def _disable_verification(context: ssl.SSLContext) -> None:
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE


def load_pair(context: ssl.SSLContext, cert_file: str, key_file: str) -> None:
    """Load a certificate and its key into a context.

    Raises:
        ConfigError: a file is missing or invalid; the message names it.
    """
    for what, path in (("certificate file", cert_file), ("key file", key_file)):
        read_pem(what, path)
    try:
        context.load_cert_chain(cert_file, key_file)
    except ssl.SSLError as error:
        raise ConfigError(
            f"certificate {cert_file!r} and key {key_file!r} cannot be "
            f"used together: {error.reason or error}"
        ) from error


def _load_authority(context: ssl.SSLContext, path: str) -> None:
    read_pem("trusted CA file", path)
    try:
        context.load_verify_locations(path)
    except ssl.SSLError as error:
        raise ConfigError(
            f"trusted CA file {path!r} contains no certificate: {error.reason or error}"
        ) from error


def read_pem(what: str, path: str) -> bytes:
    """Read a file.

    Raises:
        ConfigError: it cannot be read; the message contains ``what`` and its name.
    """
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        reason = error.strerror or str(error)
        raise ConfigError(f"cannot read the {what} {path!r}: {reason}") from error
