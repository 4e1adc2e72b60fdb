"""The variables that Kubernetes adds to a pod for each Service in its namespace.

They are named after the Service, so "etcd-discovery" gives ETCD_DISCOVERY_PORT and
others that resemble settings.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

_PROTOCOL = "(?:TCP|UDP|SCTP)"
_SUFFIX = re.compile(
    rf"_(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT_\d+_{_PROTOCOL}(?:_PROTO|_PORT|_ADDR)?)\Z"
)
_ADDRESS = re.compile(rf"(?i){_PROTOCOL}://")


def is_service_link(variable: str, text: str) -> bool:
    """Return whether a variable has the form of one that Kubernetes injects."""
    if _SUFFIX.search(variable):
        return True
    # Only the value tells NAME_PORT from ETCD_SOCKET_REUSE_PORT, which is a flag.
    return variable.endswith("_PORT") and bool(_ADDRESS.match(text))


def is_linked_service(variable: str, environ: Mapping[str, str]) -> bool:
    """Like ``is_service_link``, for names that a plugin's option may have too.

    Kubernetes never injects one of a Service's variables without the others.
    """
    if not is_service_link(variable, environ[variable]):
        return False
    services = (variable[: each.start()] for each in re.finditer("_", variable))
    return any(
        f"{service}_SERVICE_HOST" in environ and f"{service}_PORT" in environ
        for service in services
    )
