"""Checks each call against its client's limits, before it reaches its service.

Invariants:

1. A call counts against both its user and its certificate's name.
2. A refused call has no effect. Nothing is checked when an entry is applied.
3. The calls that a lock makes for its client are never refused, so it can clean up.
4. Neither is a release of what a client holds (``releases``), because others wait for it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.transport import (
    AnswerFunction,
    BatchFunction,
    Call,
    CallBatch,
    Method,
    MethodKind,
    ShortStreamFunction,
    Stream,
    StreamFunction,
    StreamHandler,
    UnaryFunction,
)
from revstore_features.clients.account import Account
from revstore_features.clients.costs import (
    PROBES,
    TXN,
    UNLIMITED,
    UNLIMITED_FOR_ROOT,
    txn_cost,
)
from revstore_features.clients.idle_streams import IdleStreams
from revstore_features.clients.paced_watch import PacedWatch
from revstore_features.clients.refusals import Refusals
from revstore_features.clients.registry import ClientRegistry, OpenWatch
from revstore_features.clients.releases import RESIGN, UNLOCK, Releases, read_release
from revstore_features.clients.roles import REQUESTS, STREAMS
from revstore_member.api.gate import RequestFirstHandler
from revstore_member.api.messages import NESTED
from revstore_member.api.watch import WATCH
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.store import certificate_name
from revstore_member.state.auth.tokens import get_token
from revstore_member.state.requests import OnFinished

HEALTH_WATCH = "/grpc.health.v1.Health/Watch"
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
        self, replica: Replica, registry: ClientRegistry, ledger: Ledger
    ) -> None:
        self._replica = replica
        self._registry = registry
        self._ledger = ledger
        self._releases = Releases(replica)
        self._nameless_streams = IdleStreams(Refusals(replica.shell, registry))
        self._users: dict[str, str] = {}
        """By token. Verifying a signed token twice would slow down every user."""

    def forget_tokens(self) -> None:
        self._users.clear()

    def enroll(self, handler: StreamHandler, stream: Stream) -> None:
        """Put an endless stream under its client's limits, if there are any."""
        metadata = stream.metadata()
        watch = handler if isinstance(handler, OpenWatch) else None
        user = self._registry.user_of(watch) if watch else self._find_user(metadata)
        accounts = partial(self._ledger.accounts_of, user, certificate_name(metadata))
        if watch is not None:
            self._enroll_watch(watch, accounts)
        if NESTED in metadata:
            return  # It ends with its lock or its election.
        pools = [account.streams for account in accounts()]
        if not pools and not user and self._replica.auth.enabled:
            # A client that leaks streams goes on when its token has expired.
            pools = [self._nameless_streams]
        for pool in pools:
            self._ledger.refused[STREAMS] += pool.add(handler, stream)

    def _enroll_watch(
        self, watch: OpenWatch, accounts: Callable[[], Sequence[Account]]
    ) -> None:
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
        if stream and (method.kind is MethodKind.BIDI_STREAM or path == HEALTH_WATCH):
            stream = partial(self._open_endless, stream)
            if isinstance(method.stream, ShortStreamFunction):
                answer = partial(self._answer, method.stream.answer)
                stream = ShortStreamFunction(stream, answer)
        # Refusing a Watch stream would end all watchers that its client is resuming.
        # Its requests count instead.
        if path.startswith(UNLIMITED) or path == WATCH:
            return replace(method, stream=stream)
        return replace(
            method,
            unary=unary and partial(self._serve_call, path, unary),
            batch=batch and partial(self._serve_batch, batch),
            stream=stream and partial(self._open_stream, path, stream),
        )

    def _serve_call(
        self, path: str, serve: UnaryFunction, call: Call, message: bytes
    ) -> None:
        exhausted = self._charge(path, call, message)
        if exhausted is None:
            serve(call, message)
            return

        def finish(error: ApiError | None) -> None:
            if error is None:
                serve(call, message)
            else:
                call.fail(error)

        self._serve_excess(exhausted, path, call, message, finish)

    def _serve_batch(
        self, serve: BatchFunction, calls: CallBatch, messages: Sequence[bytes]
    ) -> bool:
        # A limited client's calls come back one by one.
        return not self._find_accounts(calls.metadata()) and serve(calls, messages)

    def _answer(
        self,
        answer: AnswerFunction,
        metadata: Mapping[str, str],
        messages: Sequence[bytes],
    ) -> Sequence[bytes]:
        # A limited client's streams are opened, so that they count at once.
        return () if self._find_accounts(metadata) else answer(metadata, messages)

    def _open_stream(
        self, path: str, open_stream: StreamFunction, stream: Stream
    ) -> StreamHandler:
        exhausted = self._charge(path, stream, b"")
        if exhausted is None:
            return open_stream(stream)
        if path in (UNLOCK, RESIGN):  # Only the request shows what they release.
            on_request = partial(self._serve_excess, exhausted, path, stream)
            return RequestFirstHandler(stream, open_stream, on_request)
        exhausted.refusals.refuse(stream.peer(), partial(self._refuse, stream.fail), 0)
        return StreamHandler()

    def _open_endless(
        self, open_stream: StreamFunction, stream: Stream
    ) -> StreamHandler:
        handler = open_stream(stream)
        self._ledger.refresh()
        self.enroll(handler, stream)
        return handler

    def _charge(self, path: str, call: Call, message: bytes) -> Account | None:
        """Count a call and return None, or return an account that has no token."""
        metadata = call.metadata()
        accounts = self._find_accounts(metadata)
        if not accounts or self._is_exempt(path, metadata, message):
            return None
        now = self._replica.clock.now()
        for account in accounts:
            if not account.has_token(now):
                return account
        cost = txn_cost(message) if path == TXN else 1
        for account in accounts:
            account.spend(cost)
        return None

    def _serve_excess(
        self, account: Account, path: str, call: Call, message: bytes, done: OnFinished
    ) -> None:
        """Pass None to ``done`` for a release, and a delayed refusal for another call."""
        user = self._find_user(call.metadata())
        release = read_release(path, message)

        def may_pass() -> bool:
            return release is not None and self._releases.maybe_pass(user, release)

        def decide(error: ApiError | None = None) -> None:
            if error is None and may_pass():
                done(None)
            else:
                self._refuse(done)

        if may_pass():
            done(None)
        elif release is not None and self._replica.multi_member:
            # The client may have taken its lock through a member that is ahead of us.
            catch_up = partial(self._replica.read, decide)
            account.refusals.refuse(call.peer(), catch_up, len(message))
        else:
            account.refusals.refuse(call.peer(), decide, len(message))

    def _refuse(self, fail: Callable[[ApiError], None]) -> None:
        self._ledger.refused[REQUESTS] += 1
        fail(errors.TOO_MANY_REQUESTS)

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
