"""Logs the security events among the calls that this member serves.

Invariants:

1. No line has a password, a hash or a token. A name that belongs to no user may be a
   password in the wrong field, so it is left out too.
2. Every change, operation, download and outside login that succeeds gets its own line,
   before the client gets its response.
3. Failures take a bounded number of lines (``repeats``).
4. Only those and logins pass a proxy. Other calls cost nothing unless they fail.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import msgspec

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import (
    HTTP_CLIENT_NAME,
    Call,
    Method,
    Stream,
    StreamFunction,
    StreamHandler,
    UnaryFunction,
)
from revstore_features.security.changes import (
    CHANGES,
    DOWNLOAD,
    OPERATIONS,
    SNAPSHOT,
    operation_fields,
    role_fields,
)
from revstore_features.security.repeats import RepeatedWarnings
from revstore_member.api.auth import SERVICE
from revstore_member.api.messages import message_types
from revstore_member.replica.components import Component, OutsideAttempt
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.request_text import show, show_name
from revstore_member.state.auth.denial import DenialError
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.store import CERTIFICATE_NAME
from revstore_member.state.requests import parse

LOG = logs.get(__name__)

LOGIN = "Authenticate"
UNKNOWN_USER = "(unknown)"
_OBSERVED = frozenset([*(SERVICE + name for name in (LOGIN, *CHANGES)), *OPERATIONS])
_REFUSALS = (errors.PERMISSION_DENIED, errors.INVALID_AUTH_TOKEN, errors.USER_EMPTY)
_IN_DOUBT = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.INTERNAL)
"""After these, a change may be in the cluster's log all the same."""


class SecurityLog(Component):
    """Observes logins, changes of access, operations, and calls that are refused."""

    def __init__(self, replica: Replica) -> None:
        self._auth = replica.auth
        self._refused = RepeatedWarnings()
        self._in_doubt = RepeatedWarnings()
        """Separate, so that a flood of refusals cannot hide what may be a change."""
        replica.events.call_failed.add(self._on_call_failed)
        replica.events.outside_login_finished.add(self._on_outside_login)

    def wrap(self, method: Method) -> Method:
        if method.path == SNAPSHOT and method.stream is not None:
            download = partial(self._open_download, method.stream)
            return msgspec.structs.replace(method, stream=download)
        if method.path not in _OBSERVED or method.unary is None:
            return method
        observed = partial(self._serve, method.path, method.unary)
        return msgspec.structs.replace(method, unary=observed)

    def tick(self, now: float) -> None:
        self._refused.tick(now)
        self._in_doubt.tick(now)

    async def run(self) -> None:
        """Log the last counts when the member closes."""
        try:
            await asyncio.Event().wait()
        finally:
            self._refused.end_window()
            self._in_doubt.end_window()

    def _serve(self, path: str, serve: UnaryFunction, call: Call, data: bytes) -> None:
        from revstore_features.security.proxies import (
            ObservedCall,  # Not needed at startup.
        )

        name = _method_name(path)

        def report(caller: AuthInfo | None, outcome: bytes | ApiError) -> None:
            try:
                request: Any = parse(message_types(path)[0].FromString, data)
            except ApiError:
                return  # The service has rejected it for the same reason.
            error = outcome if isinstance(outcome, ApiError) else None
            if path in OPERATIONS:
                self._log_operation(call, caller, path, request, outcome)
            elif name == LOGIN:
                self._log_login(call, request.name, error)
            else:
                self._log_change(call, caller, name, request, error)

        serve(ObservedCall(call, self._auth, report), data)

    def _open_download(self, serve: StreamFunction, stream: Stream) -> StreamHandler:
        from revstore_features.security.proxies import ObservedDownload

        def report(caller: AuthInfo | None, outcome: bytes | ApiError) -> None:
            if isinstance(outcome, bytes):  # ``call_failed`` reports a refusal.
                LOG.info(
                    DOWNLOAD, remote=_remote(stream), **_caller_fields(stream, caller)
                )

        return serve(ObservedDownload(stream, self._auth, report))

    def _log_operation(
        self,
        call: Call,
        caller: AuthInfo | None,
        path: str,
        request: Any,
        outcome: bytes | ApiError,
    ) -> None:
        method, fields = _method_name(path), _caller_fields(call, caller)
        if isinstance(outcome, bytes):
            fields |= operation_fields(method, request, outcome)
            LOG.info(OPERATIONS[path], remote=_remote(call), **fields)
            return
        fields |= {"method": method, "error": show_name(outcome.message)}
        subject = operation_fields(method, request, None)
        if outcome in _REFUSALS:
            self._refused.add("refused a call", _remote(call), fields, subject)
        elif outcome.code in _IN_DOUBT:
            message = "an operation has an unknown outcome"
            self._in_doubt.add(message, _remote(call), fields, subject)

    def _log_login(self, call: Call, name: str, error: ApiError | None) -> None:
        if error is None or error == errors.AUTH_NOT_ENABLED or error.code in _IN_DOUBT:
            return
        fields = _caller_fields(call, None)
        fields["user"] = show_name(self._if_known(name))
        fields["error"] = show_name(error.message)
        self._refused.add("failed login", _remote(call), fields)

    def _on_outside_login(self, attempt: OutsideAttempt) -> None:
        call, login, problem = attempt
        if login is None:
            fields = {"error": show_name(problem)}
            self._refused.add("the authenticator has failed", _remote(call), fields)
            return
        fields = _caller_fields(call, AuthInfo(login.user, 0, login))
        if problem:
            fields["error"] = problem
            self._refused.add("refused an outside identity", _remote(call), fields)
        else:
            LOG.info("outside login", remote=_remote(call), **fields)

    def _log_change(
        self,
        call: Call,
        caller: AuthInfo | None,
        method: str,
        request: Any,
        error: ApiError | None,
    ) -> None:
        change, fields = CHANGES[method], _caller_fields(call, caller)
        is_refused = error is not None and error.code not in _IN_DOUBT
        if change.user_field:
            name = getattr(request, change.user_field)
            # Such a user has just been deleted, or may be about to exist.
            is_user = error is None or (method == "UserAdd" and not is_refused)
            fields["user-name"] = show_name(name if is_user else self._if_known(name))
        fields |= role_fields(method, request)
        if error is None:
            write = LOG.warn if method == "AuthDisable" else LOG.info
            write(change.message, remote=_remote(call), **fields)
            return
        fields |= {"method": method, "error": show_name(error.message)}
        if is_refused:
            self._refused.add("refused a change of access", _remote(call), fields)
        else:
            message = "a change of access has an unknown outcome"
            self._in_doubt.add(message, _remote(call), fields)

    def _on_call_failed(self, path: str, call: Call, error: ApiError) -> None:
        if error not in _REFUSALS or path in _OBSERVED:
            return
        is_invalid = error == errors.INVALID_AUTH_TOKEN
        caller = None if is_invalid else self._auth.peek(call.metadata())
        fields = _caller_fields(call, caller)
        keys = {}
        if isinstance(error, DenialError):
            if error.user:
                fields["user"] = show_name(error.user)
            named = {"key": error.key, "range-end": error.range_end}
            keys = {field: show(key) for field, key in named.items() if key}
        fields |= {"method": _method_name(path), "error": error.message}
        self._refused.add("refused a call", _remote(call), fields, keys)

    def _if_known(self, name: str) -> str:
        return name if name in self._auth.state.users else UNKNOWN_USER


def _caller_fields(call: Call, caller: AuthInfo | None) -> dict[str, str]:
    fields = {"user": show_name(caller.username if caller else "")}
    if caller and caller.outside:
        fields["identity"] = show_name(caller.outside.identity)
    metadata = call.metadata()
    if common_name := metadata.get(CERTIFICATE_NAME) or metadata.get(HTTP_CLIENT_NAME):
        fields["certificate"] = show_name(common_name)
    return fields


def _remote(call: Call) -> str:
    return show_name(call.peer())


def _method_name(path: str) -> str:
    return path.rpartition("/")[2]
