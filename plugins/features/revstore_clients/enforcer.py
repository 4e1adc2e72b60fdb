"""Checks each call against its client's limits, before it reaches its service.

Invariants:

1. A call counts against both its user and its certificate's name.
2. A refused call has no effect. Nothing is checked when an entry is applied.
3. The calls that a lock makes for its client are never refused, so it can clean up.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.transport import (
    BatchFunction,
    Call,
    CallBatch,
    Method,
    Stream,
    StreamFunction,
    StreamHandler,
    UnaryFunction,
)
from revstore_api.procedures import NESTED
from revstore_api.watch import WATCH
from revstore_clients.account import Account
from revstore_clients.costs import PROBES, TXN, UNLIMITED, UNLIMITED_FOR_ROOT, txn_cost
from revstore_clients.paced_watch import PacedWatch
from revstore_clients.registry import ClientRegistry, OpenWatch
from revstore_clients.roles import REQUESTS
from revstore_replica.shared_state import ReplicaView
from revstore_state.auth.info import AuthInfo
from revstore_state.auth.store import certificate_name
from revstore_state.auth.tokens import get_token

TOKENS_MAX = 4096


class Ledger(Protocol):
    """The accounts of the names that have limits."""

    refused: dict[str, int]

    def refresh(self) -> None:
        """Take over any change of the limits."""

    def accounts_of(self, user: str, certificate: str) -> Sequence[Account]:
        """Return the accounts that a client's requests count against."""


class Enforcer:
    """The interceptor of a member that has limits."""

    def __init__(
        self, replica: ReplicaView, registry: ClientRegistry, ledger: Ledger
    ) -> None:
        self._replica = replica
        self._registry = registry
        self._ledger = ledger
        self._users: dict[str, str] = {}
        """By token. Verifying a signed token twice would slow down every user."""

    def forget_tokens(self) -> None:
        self._users.clear()

    def enroll(self, watch: OpenWatch) -> None:
        """Put a stream under its client's limits, if there are any."""
        certificate = certificate_name(watch.stream.metadata())
        accounts = partial(
            self._ledger.accounts_of, self._registry.user_of(watch), certificate
        )
        for account in accounts():
            account.add_watch(watch)
        if accounts() and not watch.is_diverted and not watch.is_closed:
            paced = PacedWatch(
                watch, accounts, self._replica.clock, self._ledger.refused
            )
            watch.divert(paced.on_message)

    def intercept(self, method: Method) -> Method:
        path, unary, batch, stream = (
            method.path,
            method.unary,
            method.batch,
            method.stream,
        )
        if path.startswith(UNLIMITED):
            return method
        return replace(
            method,
            unary=unary and partial(self._serve_call, path, unary),
            batch=batch and partial(self._serve_batch, batch),
            stream=stream and partial(self._open_stream, path, stream),
        )

    def _serve_call(
        self, path: str, serve: UnaryFunction, call: Call, message: bytes
    ) -> None:
        if self._admit(path, call, message):
            serve(call, message)

    def _serve_batch(
        self, serve: BatchFunction, calls: CallBatch, messages: Sequence[bytes]
    ) -> bool:
        # A limited client's calls come back one by one.
        return not self._find_accounts(calls.metadata()) and serve(calls, messages)

    def _open_stream(
        self, path: str, open_stream: StreamFunction, stream: Stream
    ) -> StreamHandler:
        # Refusing a Watch stream would end all watchers that its client is resuming.
        # Its requests count instead.
        if path != WATCH and not self._admit(path, stream, b""):
            return StreamHandler()
        handler = open_stream(stream)
        if isinstance(handler, OpenWatch):
            self.enroll(handler)
        return handler

    def _admit(self, path: str, call: Call, message: bytes) -> bool:
        """Count a call and return True, or refuse it."""
        metadata = call.metadata()
        accounts = self._find_accounts(metadata)
        if not accounts or self._is_exempt(path, metadata, message):
            return True
        now = self._replica.clock.now()
        for account in accounts:
            if not account.has_token(now):
                self._ledger.refused[REQUESTS] += 1
                refusal = partial(call.fail, errors.TOO_MANY_REQUESTS)
                account.refusals.refuse(call.peer(), refusal)
                return False
        cost = txn_cost(message) if path == TXN else 1
        for account in accounts:
            account.spend(cost)
        return True

    def _find_accounts(self, metadata: Mapping[str, str]) -> Sequence[Account]:
        self._ledger.refresh()
        return self._ledger.accounts_of(
            self._find_user(metadata), certificate_name(metadata)
        )

    def _find_user(self, metadata: Mapping[str, str]) -> str:
        token = get_token(metadata)
        if token in self._users:
            return self._users[token]
        user = self._replica.auth.peek_user(metadata)
        if token and user:
            if len(self._users) >= TOKENS_MAX:
                self._users.clear()
            self._users[token] = user
        return user

    def _is_exempt(
        self, path: str, metadata: Mapping[str, str], message: bytes
    ) -> bool:
        if NESTED in metadata or message in PROBES.get(path, ()):
            return True
        return path.startswith(UNLIMITED_FOR_ROOT) and self._is_root(metadata)

    def _is_root(self, metadata: Mapping[str, str]) -> bool:
        auth = self._replica.auth
        try:
            auth.check_admin(AuthInfo(self._find_user(metadata), auth.revision))
        except ApiError:
            return False
        return True
