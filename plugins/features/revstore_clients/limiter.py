"""Enforces the limits on requests and watchers, before a call reaches its service.

Invariants:

1. Without any limit, no call passes here.
2. A call counts against both its user and its certificate's name.
3. A refused call has no effect. Nothing is checked when an entry is applied.
4. The calls that a lock makes for its client are never refused, so it can clean up.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from revstore import errors
from revstore.common import logs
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
from revstore_clients.account import Account
from revstore_clients.costs import PROBES, TXN, UNLIMITED, UNLIMITED_FOR_ROOT, txn_cost
from revstore_clients.paced_watch import PacedWatch
from revstore_clients.refusals import Refusals
from revstore_clients.registry import ClientRegistry, OpenWatch
from revstore_clients.roles import REQUESTS, WATCHERS, LimitsByName, effective_limits
from revstore_replica.components import Component
from revstore_replica.serving.request_text import show_name
from revstore_replica.shared_state import ReplicaView
from revstore_state.auth.info import AuthInfo
from revstore_state.auth.store import certificate_name
from revstore_state.auth.tokens import get_token

LOG = logs.get(__name__)

TOKENS_MAX = 4096


class Limiter(Component):
    """Follows the limits in the member's roles, and keeps an account for each name."""

    def __init__(self, replica: ReplicaView, registry: ClientRegistry) -> None:
        self._replica = replica
        self._registry = registry
        self.accounts: dict[str, Account] = {}
        self.refused = {REQUESTS: 0, WATCHERS: 0}
        self._limits: LimitsByName = {}
        self._auth_revision = 0
        self._was_auth_enabled = False
        self._users: dict[str, str] = {}
        """By token. Verifying a signed token twice would slow down every user."""
        self.refresh()

    # ----- following the roles

    def tick(self, now: float) -> None:
        self.refresh()

    def refresh(self) -> None:
        """Take over any change of the limits."""
        auth = self._replica.auth
        is_toggled = auth.enabled != self._was_auth_enabled
        if auth.revision == self._auth_revision and not is_toggled:
            return
        self._auth_revision = auth.revision
        self._was_auth_enabled = auth.enabled
        self._users.clear()
        limits = effective_limits(auth.state.roles)
        if limits != self._limits:
            self._set_limits(limits)
        elif not is_toggled:
            return
        for watch in list(self._registry.watches) if limits else ():
            self._enroll(watch)

    def _set_limits(self, limits: LimitsByName) -> None:
        replica = self._replica
        for name in self._limits.keys() - limits.keys():
            del self.accounts[name]
            LOG.info("lifted a client's limits", name=show_name(name))
        for name, amounts in limits.items():
            if name not in self.accounts:
                refusals = Refusals(replica.shell, self._registry)
                self.accounts[name] = Account(refusals, replica.clock.now())
            if amounts != self._limits.get(name):
                self.accounts[name].set_limits(amounts)
                LOG.info("limiting a client", name=show_name(name), **amounts)
        self._limits = limits
        replica.events.interceptors_changed.notify()

    def _enroll(self, watch: OpenWatch) -> None:
        """Put a stream under its client's limits, if there are any."""
        certificate = certificate_name(watch.stream.metadata())
        accounts = partial(self.accounts_of, self._registry.user_of(watch), certificate)
        for account in accounts():
            account.add_watch(watch)
        if accounts() and not watch.is_diverted and not watch.is_closed:
            paced = PacedWatch(watch, accounts, self._replica.clock, self.refused)
            watch.divert(paced.on_message)

    def accounts_of(self, user: str, certificate: str) -> Sequence[Account]:
        names = (user,) if certificate in ("", user) else (user, certificate)
        return [self.accounts[name] for name in names if name in self.accounts]

    # ----- calls

    def intercept(self, method: Method) -> Method:
        path, unary, batch, stream = (
            method.path,
            method.unary,
            method.batch,
            method.stream,
        )
        if not self.accounts or path.startswith(UNLIMITED):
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
        if not self._admit(path, stream, b""):
            return StreamHandler()
        handler = open_stream(stream)
        if isinstance(handler, OpenWatch):
            self._enroll(handler)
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
                self.refused[REQUESTS] += 1
                refusal = partial(call.fail, errors.TOO_MANY_REQUESTS)
                account.refusals.refuse(call.peer(), refusal)
                return False
        cost = txn_cost(message) if path == TXN else 1
        for account in accounts:
            account.spend(cost)
        return True

    def _find_accounts(self, metadata: Mapping[str, str]) -> Sequence[Account]:
        self.refresh()
        return self.accounts_of(self._find_user(metadata), certificate_name(metadata))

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
