"""The etcd services for an embedded member, called on the store's thread.

A server uses the same handlers, so the results are identical.
"""

from __future__ import annotations

from collections.abc import Mapping

from revstore.errors import ApiError
from revstore.interfaces.transport import Call, UnaryFunction
from revstore_api import kv, lease, maintenance
from revstore_embedded.promises import Promise
from revstore_replica.replica import Replica
from revstore_state.auth.store import CERTIFICATE_NAME

ROOT = {CERTIFICATE_NAME: "root"}
"""A process that can open the directory has full access."""


class LocalCall(Call):
    """An in-process call whose response resolves a promise."""

    __slots__ = ("_promise",)

    def __init__(self, promise: Promise) -> None:
        self._promise = promise

    def metadata(self) -> Mapping[str, str]:
        return ROOT

    def peer(self) -> str:
        return "embedded"

    def reply(self, message: bytes) -> None:
        self._promise.resolve(message)

    def fail(self, error: ApiError) -> None:
        self._promise.resolve(error)

    def cancelled(self) -> bool:
        return False


def unary_handlers(replica: Replica) -> Mapping[str, UnaryFunction]:
    """Return the unary method handlers, keyed by path."""
    services = (kv, lease, maintenance)
    methods = [method for service in services for method in service.methods(replica)]
    return {method.path: method.unary for method in methods if method.unary is not None}
