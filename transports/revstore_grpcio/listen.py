"""Binds the addresses of a grpcio server."""

from __future__ import annotations

from typing import Any

import grpc

from revstore.errors import ConfigError
from revstore_grpcio.addresses import bind_target_of
from revstore_net.addresses import Address, unix_socket_in_use


def bind(
    server: Any, address: Address, credentials: grpc.ServerCredentials | None
) -> str:
    """Bind an address; return the URL with the port that was bound.

    Raises:
        ConfigError: the address is in use or does not belong to this host.
    """
    # grpcio would replace the socket of a running server.
    if address.path and unix_socket_in_use(address.path):
        raise ConfigError(
            f"cannot listen on {address.url!r}: another server is using it"
        )
    target = bind_target_of(address)
    try:
        if address.tls:
            port = server.add_secure_port(target, credentials)
        else:
            port = server.add_insecure_port(target)
    except RuntimeError as error:
        raise ConfigError(
            f"cannot listen on {address.url!r}: the address is in use or not of this "
            "host"
        ) from error
    return address.bound_url(port)
