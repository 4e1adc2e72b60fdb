"""Sends RPCs with retries, failover and authentication; see ``retry`` for the rules."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from random import Random
from typing import NamedTuple

import msgspec
from google.protobuf.message import Message

from revstore import errors
from revstore.common.call_metadata import FAIL_FAST, LAST_PROGRESS
from revstore.errors import ApiError, Unavailable
from revstore.interfaces.channel import ChannelStream, NotSent
from revstore.proto import rpc_pb2
from revstore.version import ETCD_API_VERSION
from revstore_library.client.balancer import Health
from revstore_library.client.pool import Pool
from revstore_library.client.retry import (
    RetryAction,
    backoff_s,
    decide_retry,
    final_error,
    health_after_call,
)
from revstore_library.store.arguments import deadline_after
from revstore_library.store.methods import (
    AUTHENTICATE,
    WATCH,
    Method,
    Response,
    RetryPolicy,
)

TOKEN_RENEWALS_MAX = 3
"""Number of times a single call may renew the token before giving up."""


class CallOptions(msgspec.Struct, frozen=True):
    timeout_s: float | None = 10.0
    """Timeout for a call, including retries; None disables it."""
    require_leader: bool = False
    """If true, a leaderless member rejects every call, and ends its streams."""
    serializable: bool = False
    """Read from one member without a quorum; the result may be stale."""
    resume_watches: bool = True
    """If false, a watch is canceled when its stream breaks."""

    def __post_init__(self) -> None:
        deadline_after(self.timeout_s)


class OpenStream(NamedTuple):
    url: str
    stream: ChannelStream
    token: str
    """The token the stream was opened with."""


class Caller:
    """Sends calls to a cluster's endpoints."""

    def __init__(self, pool: Pool, random: Random, user: str, password: str) -> None:
        self.pool = pool
        self.clock = asyncio.get_running_loop().time
        self.revision = 0
        """The highest revision seen in a response header, unless the store went back."""
        self.on_gone_back: list[Callable[[int], None]] = []
        """Called with the store's revision if that is below one that it has had."""
        self.token = ""
        """Empty if authentication is disabled."""
        self.user = user
        self.cert_file = ""
        """The client's certificate, whose common name logs it in if it has no user."""
        self.has_credentials = self._needs_login = bool(user)
        self._credentials = rpc_pb2.AuthenticateRequest(name=user, password=password)
        self._login_lock = asyncio.Lock()
        self._login_error: ApiError | None = None
        self._metadata = _build_metadata("")
        self._random = random

    async def call(
        self,
        method: Method[Response],
        request: Message,
        options: CallOptions,
        endpoint: str | None = None,
    ) -> Response:
        """Send a request and return the response, failing over when it is safe to.

        If ``endpoint`` is given, only that endpoint is tried, regardless of its health.

        Raises:
            ApiError: the cluster returned an error, or a read timed out.
            OutcomeUnknown: a write was sent but not acknowledged.
            Unavailable: the call timed out before anything was sent.
        """
        path, policy = method.path, method.policy
        message = request.SerializeToString()
        deadline = self.deadline(options.timeout_s)
        if self._needs_login:
            await self.log_in(deadline)
        avoid: set[str] = set()
        attempts = renewals = 0
        maybe_executed = False
        known = self.revision  # Later responses may be newer than ours.
        while True:
            url = (
                await self.pool.pick(avoid, deadline) if endpoint is None else endpoint
            )
            token = self.token
            try:
                body = await self._send(url, path, message, options, deadline)
                break
            except ApiError as error:
                if endpoint is None:
                    if policy is RetryPolicy.REPEATABLE:
                        self.pool.check()  # Prefer ClosedError to the channel's error.
                    self.pool.report(url, error)
                if maybe_executed and error == method.already_done:
                    return method.response()
                action = self._decide_retry(policy, error)
                if method.is_cleanup and error == errors.TOO_MANY_REQUESTS:
                    action = RetryAction.RETRY
                elif not isinstance(error, NotSent):
                    maybe_executed = True
                if action is RetryAction.RENEW_TOKEN and renewals < TOKEN_RENEWALS_MAX:
                    renewals += 1
                    if not await self._renew_token(token, deadline):
                        raise
                    continue
                if action is not RetryAction.RETRY or endpoint is not None:
                    raise final_error(policy, error) from None
                attempts += 1
                if not await self.back_off(attempts, deadline):
                    if isinstance(error, NotSent):
                        raise Unavailable(self.pool.describe_failures()) from error
                    raise final_error(policy, error) from None
                if len(avoid) + 1 >= len(self.pool.urls):
                    avoid.clear()
                avoid.add(url)
        response = method.response.FromString(body)
        header = getattr(response, "header", None)
        if header is None:
            return response
        if header.revision > self.revision:
            self.revision = header.revision
        elif 0 < header.revision < known and _is_linearizable(request, response):
            self._handle_gone_back(header.revision)
        return response

    def _handle_gone_back(self, revision: int) -> None:
        """This cannot wait for the watches: by then, our writes may have hidden it."""
        self.revision = revision
        for callback in self.on_gone_back:
            callback(revision)

    async def open_stream(
        self,
        path: str,
        options: CallOptions,
        request: bytes | None = None,
        url: str = "",
    ) -> OpenStream:
        """Open a bidirectional stream, or a server stream if ``request`` is given.

        Raises:
            ApiError: the endpoint cannot be reached, or authentication failed.
            Unavailable: no endpoint became available in time.
        """
        deadline = self.deadline(options.timeout_s)
        await self.log_in(deadline)
        url = url or await self.pool.pick((), deadline)
        channel = self.pool.channel(url)
        token, metadata = self.token, self._metadata[options.require_leader]
        if path == WATCH:
            metadata = {**metadata, LAST_PROGRESS: "true"}
        try:
            if request is None:
                stream = await channel.bidi_stream(path, metadata)
            else:
                stream = await channel.server_stream(path, request, metadata)
        except ApiError as error:
            self.pool.report(url, error)
            raise
        return OpenStream(url, stream, token)

    async def recover_stream(self, url: str, error: ApiError, token: str) -> None:
        """Prepare to reopen a failed stream; re-raise the error if it is permanent."""
        if url:
            self.pool.report(url, error)
        action = self._decide_retry(RetryPolicy.STREAM, error)
        if action is RetryAction.RAISE:
            raise error
        if action is RetryAction.RENEW_TOKEN:
            await self._renew_token(token, None)

    async def log_in(self, deadline: float | None) -> None:
        """Fetch the first token, if one is needed. Raises: ApiError, Unavailable."""
        if self._needs_login and not await self._renew_token("", deadline):
            error = self._login_error
            if error is not None and health_after_call(error) is not Health.DOWN:
                # A member has responded, for example that it has no leader.
                raise Unavailable(f"authentication timed out: {error}") from error
            failures = self.pool.describe_failures()
            raise Unavailable(f"authentication timed out; {failures}")

    async def back_off(self, attempts: int, deadline: float | None = None) -> bool:
        """Sleep before the next attempt; return False if the deadline is too close."""
        delay = backoff_s(attempts, len(self.pool.urls), self._random)
        if deadline is not None and self.clock() + delay >= deadline:
            return False
        if delay:
            await asyncio.sleep(delay)
        return True

    def deadline(self, timeout_s: float | None) -> float | None:
        return None if timeout_s is None else self.clock() + timeout_s

    def _decide_retry(self, policy: RetryPolicy, error: ApiError) -> RetryAction:
        return decide_retry(policy, error, self.has_credentials, len(self.pool.urls))

    async def _send(
        self,
        url: str,
        path: str,
        message: bytes,
        options: CallOptions,
        deadline: float | None,
    ) -> bytes:
        timeout_s = None
        if deadline is not None:
            # Round to milliseconds so that most calls share a timeout, which lets the
            # transport reuse its encoded headers.
            timeout_s = round(deadline - self.clock(), 3)
            if timeout_s <= 0:
                raise Unavailable("the deadline passed before the call was sent")
        metadata = self._metadata[options.require_leader]
        return await self.pool.channel(url).unary(path, message, metadata, timeout_s)

    async def _renew_token(self, stale: str, deadline: float | None) -> bool:
        """Replace a token unless another call already has; return False on timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline), self._login_lock:
                if self._needs_login or self.token == stale:
                    token = await self._authenticate()
                    self._metadata = _build_metadata(token)
                    self.token, self._needs_login = token, False
            return True
        return False

    async def _authenticate(self) -> str:
        message = self._credentials.SerializeToString()
        metadata = {FAIL_FAST: "true"}
        attempts = 0
        while True:
            url = await self.pool.pick((), None)
            try:
                channel = self.pool.channel(url)
                body = await channel.unary(AUTHENTICATE.path, message, metadata)
                return AUTHENTICATE.response.FromString(body).token
            except ApiError as error:
                if error == errors.AUTH_NOT_ENABLED:
                    return ""
                self._login_error = error
                self.pool.report(url, error)
                action = self._decide_retry(AUTHENTICATE.policy, error)
                if action is not RetryAction.RETRY:
                    raise
                attempts += 1
                await self.back_off(attempts)


def _is_linearizable(request: Message, response: Message) -> bool:
    """Return True if no lagging member can have sent the response."""
    if isinstance(request, rpc_pb2.RangeRequest):
        return not request.serializable
    if isinstance(response, rpc_pb2.TxnResponse):
        # A follower may answer a transaction by itself if that has no write.
        return any(op.HasField("response_put") for op in response.responses)
    return isinstance(request, rpc_pb2.PutRequest | rpc_pb2.DeleteRangeRequest)


def _build_metadata(token: str) -> dict[bool, Mapping[str, str]]:
    """Return the call metadata for each value of ``require_leader``."""
    # A call that waited on a member without a leader could not move to another.
    metadata = {"client-api-version": ETCD_API_VERSION, FAIL_FAST: "true"}
    if token:
        metadata["token"] = token
    return {False: metadata, True: {**metadata, "hasleader": "true"}}
