"""Logins whose password an authenticator checks. Loaded only if there is one.

Invariants:

1. Local logins share no queue and no thread with these, so they never wait for them.
2. At most ``SLOTS`` logins are checked at once, and they take turns as hashes do.
3. A failure keeps its slot for ``FAILURE_S``, even if its client has gone. So a member
   tries about as many wrong passwords a second as it does with bcrypt.
4. A client cannot tell why it was refused, for example that its password was right but
   its user is missing. Only the security log says so.
5. A call that hangs loses its slot after the timeout, and its result is ignored.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from revstore import errors
from revstore.errors import ApiError, Unavailable
from revstore.interfaces.authenticator import TEXT_BYTES_MAX, Authenticator, Identity
from revstore.types import ApplyResult
from revstore_member.api.messages import RequestContext, on_success, reply_with
from revstore_member.replica.components import OutsideAttempt
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.hash_queue import (
    HashJob,
    HashQueue,
    OnResult,
    RunHash,
    Source,
)
from revstore_member.state.auth.info import OutsideLogin, encode_outside_login
from revstore_member.state.requests import Tag

SLOTS = 8
FAILURE_S = 0.5
THREADS_MAX = 64
"""Includes the calls that have timed out, because a thread cannot be stopped."""

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")


@dataclass(frozen=True)
class _Failure:
    """The authenticator has given no answer."""

    reason: str


_Answer = Identity | _Failure | None


@dataclass(frozen=True, repr=False)
class _Login:
    context: RequestContext
    name: str
    password: str
    began: float


class OutsideLogins:
    """Asks the authenticator, and issues tokens for the identities that it returns."""

    def __init__(
        self,
        replica: Replica,
        authenticator: Authenticator,
        run_in_thread: RunHash,
        *,
        timeout_s: float,
        allows_root: bool,
    ) -> None:
        """``run_in_thread`` must give each call a thread of its own."""
        self._replica = replica
        self._authenticator = authenticator
        self._run_in_thread = run_in_thread
        self._timeout_s = timeout_s
        self._allows_root = allows_root
        self._threads = 0
        # A job's work only names its login, because ``_check`` decides how to run it.
        self._queue = HashQueue(
            lambda work, done: self._check(work(), done), lambda: SLOTS
        )

    def log_in(
        self, context: RequestContext, source: Source, name: str, password: str
    ) -> None:
        """Serve a login for a name without a local password. Raises: ApiError."""
        if not may_ask(name, password):
            raise errors.AUTH_FAILED.fresh()
        login = _Login(context, name, password, self._replica.clock.now())
        done = on_success(context.call, partial(self._issue_token, context))
        size, is_cancelled = len(context.payload), context.call.cancelled
        self._queue.submit(HashJob(source, size, lambda: login, done, is_cancelled))

    def _check(self, login: _Login, free_slot: OnResult) -> None:
        """Use a slot, and free it with an ``OutsideLogin`` or with the client's error."""
        shell, began = self._replica.shell, self._replica.clock.now()

        def on_answer(answer: _Answer) -> None:
            result = self._judge(login, answer)
            pause_s = 0.0
            if isinstance(result, ApiError):
                pause_s = max(0.0, began + FAILURE_S - shell.clock.now())
            shell.schedule(partial(free_slot, result), pause_s)

        if began - login.began >= self._timeout_s:
            # No pause, because no password was tried, and the queue has to shrink.
            result = self._judge(login, _Failure("too many logins are waiting for it"))
            shell.schedule(partial(free_slot, result))
        elif self._replica.auth.has_password(login.name):
            on_answer(None)  # The user was added while the login waited.
        elif self._threads >= THREADS_MAX:
            on_answer(_Failure(f"{THREADS_MAX} of its calls have not returned"))
        else:
            self._ask_in_thread(login, on_answer)

    def _ask_in_thread(
        self, login: _Login, on_answer: Callable[[_Answer], None]
    ) -> None:
        """Call ``on_answer`` once, with the answer or at the timeout."""
        # Emptying the list also keeps the timer from holding on to the password.
        waiting = [on_answer]

        def finish(answer: _Answer) -> None:
            if waiting:
                waiting.pop()(answer)

        def on_returned(answer: _Answer | BaseException) -> None:
            self._threads -= 1
            if isinstance(answer, BaseException):
                answer = _Failure("its thread cannot be started")
            finish(answer)

        self._threads += 1
        late = _Failure(f"it has not answered within {self._timeout_s:g} s")
        self._replica.shell.schedule(partial(finish, late), self._timeout_s)
        work = partial(_ask, self._authenticator, login.name, login.password)
        self._run_in_thread(work, on_returned)

    def _judge(self, login: _Login, answer: _Answer) -> OutsideLogin | ApiError:
        if answer is None:
            return errors.AUTH_FAILED
        if isinstance(answer, _Failure):
            self._report(login.context, None, answer.reason)
            return errors.AUTHENTICATOR_FAILED
        outside = OutsideLogin(answer.user, answer.name, self._allows_root)
        if refusal := self._replica.auth.outside_refusal(outside):
            self._report(login.context, outside, refusal)
            return errors.AUTH_FAILED
        return outside

    def _issue_token(self, context: RequestContext, outside: OutsideLogin) -> None:
        replica, call = self._replica, context.call

        def on_applied(result: ApplyResult) -> None:
            self._report(context, outside, "")
            reply_with(replica, call, result)

        if not call.cancelled():
            prefix = replica.auth.tokens.make_prefix()
            entry = encode_outside_login(outside, prefix, replica.auth.wall_now())
            done = on_success(call, on_applied)
            replica.propose(Tag.AUTHENTICATE, entry.SerializeToString(), entry, done)

    def _report(
        self, context: RequestContext, outside: OutsideLogin | None, problem: str
    ) -> None:
        attempt = OutsideAttempt(context.call, outside, problem)
        self._replica.events.outside_login_finished.notify(attempt)


def may_ask(name: str, password: str) -> bool:
    """Return whether an authenticator may see these.

    An LDAP server takes an empty password for an anonymous login, which succeeds. A C
    library would cut a password at its first NUL.
    """
    if not _is_text(name) or not _is_text(password):
        return False
    return "\0" not in password and not _CONTROL.search(name)


def _ask(authenticator: Authenticator, name: str, password: str) -> _Answer:
    """Call the plugin, on its own thread, and trust nothing that it does."""
    try:
        answer: object = authenticator.authenticate(name, password)
    except BaseException as error:
        return _Failure(_describe(error, password))
    if answer is None:
        return None
    if not isinstance(answer, Identity):
        return _Failure(f"it has returned a {type(answer).__name__}, not an Identity")
    if not _is_text(answer.user) or not _is_text(answer.name):
        return _Failure("its Identity needs a user and a name, as short text")
    return answer


def _is_text(text: object) -> bool:
    try:
        return isinstance(text, str) and 0 < len(text.encode()) <= TEXT_BYTES_MAX
    except UnicodeEncodeError:
        return False


def _describe(error: BaseException, password: str) -> str:
    """Describe an error for the log. A driver's message may quote the password."""
    if isinstance(error, Unavailable):
        text = str(error)
        spellings = (password, repr(password)[1:-1], repr(password.encode())[2:-1])
        if text and not any(spelling in text for spelling in spellings):
            return text
    *_, (frame, line) = traceback.walk_tb(error.__traceback__)
    return f"it has raised {type(error).__name__} at {frame.f_code.co_filename}:{line}"
