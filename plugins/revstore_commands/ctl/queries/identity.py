"""Finds the roles of the connected user. etcd has no call that names that user."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Sequence
from pathlib import Path

from revstore import errors
from revstore.client import AsyncClient
from revstore.client.raw import connection_of
from revstore.errors import ApiError

_FIRST_CERTIFICATE = re.compile(
    rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)-----END"
)


async def own_roles(client: AsyncClient) -> Sequence[str]:
    """Return the user's roles, or none if the user is unknown."""
    caller = connection_of(client).caller
    # As on the server, a password takes precedence over a certificate.
    if not (user := caller.user or _common_name(caller.cert_file)):
        return ()
    try:
        return await client.auth.user_roles(user)
    except ApiError as error:
        if error != errors.USER_NOT_FOUND:
            raise
    return ()


def _common_name(cert_file: str) -> str:
    """Return the name that a server takes from the file's certificate, or ""."""
    from revstore_net.x509.certificate import parse_certificate
    from revstore_net.x509.der import Reader

    try:
        match = cert_file and _FIRST_CERTIFICATE.search(Path(cert_file).read_bytes())
        if not match:
            return ""
        # OpenSSL's trust settings may follow the certificate.
        return parse_certificate(Reader(b64decode(match[1])).element()).common_name
    except (OSError, ValueError):
        return ""
