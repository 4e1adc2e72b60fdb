"""The etcd services for an embedded member, called on the store's thread.

A server uses the same handlers, so the results are identical.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from revstore.errors import ApiError
from revstore.interfaces.transport import Call, Method, UnaryFunction
from revstore_library.embedded.promises import Promise
from revstore_member.api import kv
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.store import CERTIFICATE_NAME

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


def unary_handlers(replica: Replica, path: str) -> Mapping[str, UnaryFunction]:
    """Return the unary handlers of the service that a method belongs to, by path."""
    methods = _load_service(path)(replica)
    return {method.path: method.unary for method in methods if method.unary is not None}


def _load_service(path: str) -> Callable[[Replica], Sequence[Method]]:
    """Most programs use only keys, and so load no other service."""
    if path.startswith("/etcdserverpb.KV/"):
        return kv.methods
    return _load_other_services()


def preload_services() -> None:
    """Load the other services now. If that fails, their first call tries again."""
    with suppress(ImportError, OSError):
        _load_other_services()


def _load_other_services() -> Callable[[Replica], Sequence[Method]]:
    from revstore_member.api import lease, maintenance

    return lambda replica: [*lease.methods(replica), *maintenance.methods(replica)]
