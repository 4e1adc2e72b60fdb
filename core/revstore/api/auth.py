"""The service etcdserverpb.Auth: users, roles, permissions and login.

Invariants:

1. Passwords are only hashed or verified. They are never written to log entries, log
   messages or errors.
2. Hashing runs on another thread, so users can change meanwhile. A login entry contains
   the auth revision at which the password was verified. It is rejected when it is
   applied if that has changed, and the login is retried.
3. Permissions are decided when the entry is applied. Checks here only avoid unnecessary
   proposals, and are repeated after a read barrier before a call is rejected.
4. Status, get and list are linearizable reads; etcd proposes log entries for them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol, TypeVar

from google.protobuf.message import DecodeError, Message

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.transport import Call, Method, MethodKind, UnaryFunction
from revstore.proto import raft_internal_pb2, rpc_pb2
from revstore.replica.replica import Replica
from revstore.requests import OnFinished, Tag
from revstore.state.auth import passwords
from revstore.state.auth.checks import AUTH_STATUS
from revstore.state.auth.hashing import HashQueue, failure_of
from revstore.state.auth.info import AuthInfo
from revstore.state.auth.store import AUTH_APPLY, PasswordCheck
from revstore.state.auth.tokens import looks_simple, token_of
from revstore.types import ApplyResult

SERVICE = "/etcdserverpb.Auth/"

LOGIN_ATTEMPTS_MAX = 16
"""Maximum retries of a login when users or roles change."""

PASSWORD_TOO_LONG = ApiError(
    errors.Code.INVALID_ARGUMENT,
    f"revstore: password is longer than {passwords.PASSWORD_BYTES_MAX} bytes, "
    "use a shorter one",
)

PasswordRequest = rpc_pb2.AuthUserAddRequest | rpc_pb2.AuthUserChangePasswordRequest


def methods(replica: Replica) -> list[Method]:
    """Return the methods of the service."""
    service = AuthService(replica)
    return [
        Method(SERVICE + name, MethodKind.UNARY, unary=function)
        for name, function in service.functions().items()
    ]


class AuthService:
    """Implementation of the Auth service."""

    def __init__(self, member: Replica) -> None:
        self._member = member
        self._hashes = HashQueue(member.run_in_thread)

    def functions(self) -> dict[str, UnaryFunction]:
        """Return all methods by name."""
        return {
            "AuthEnable": self._change(Tag.AUTH_ENABLE, rpc_pb2.AuthEnableRequest),
            "AuthDisable": self._change(Tag.AUTH_DISABLE, rpc_pb2.AuthDisableRequest),
            "AuthStatus": self._read_method(AUTH_STATUS, rpc_pb2.AuthStatusRequest),
            "Authenticate": self.authenticate,
            "UserAdd": self.user_add,
            "UserGet": self._read_method(Tag.AUTH_USER_GET, rpc_pb2.AuthUserGetRequest),
            "UserList": self._read_method(
                Tag.AUTH_USER_LIST, rpc_pb2.AuthUserListRequest
            ),
            "UserDelete": self._change(
                Tag.AUTH_USER_DELETE, rpc_pb2.AuthUserDeleteRequest
            ),
            "UserChangePassword": self.user_change_password,
            "UserGrantRole": self._change(
                Tag.AUTH_USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest
            ),
            "UserRevokeRole": self._change(
                Tag.AUTH_USER_REVOKE_ROLE, rpc_pb2.AuthUserRevokeRoleRequest
            ),
            "RoleAdd": self._change(Tag.AUTH_ROLE_ADD, rpc_pb2.AuthRoleAddRequest),
            "RoleGet": self._read_method(Tag.AUTH_ROLE_GET, rpc_pb2.AuthRoleGetRequest),
            "RoleList": self._read_method(
                Tag.AUTH_ROLE_LIST, rpc_pb2.AuthRoleListRequest
            ),
            "RoleDelete": self._change(
                Tag.AUTH_ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest
            ),
            "RoleGrantPermission": self._change(
                Tag.AUTH_ROLE_GRANT_PERMISSION, rpc_pb2.AuthRoleGrantPermissionRequest
            ),
            "RoleRevokePermission": self._change(
                Tag.AUTH_ROLE_REVOKE_PERMISSION, rpc_pb2.AuthRoleRevokePermissionRequest
            ),
        }

    def _change(self, tag: int, kind: type[Message]) -> UnaryFunction:
        """Create a method that proposes its request unchanged."""

        def change(call: Call, message: bytes) -> None:
            request = _parse(call, kind, message)
            if request is None:
                return

            def identified(identity: AuthInfo | ApiError | None) -> None:
                if isinstance(identity, ApiError):
                    call.fail(identity)
                else:
                    self._propose(call, tag, request, identity)

            identify(self._member, call.metadata(), identified)

        return change

    def _read_method(self, tag: int, kind: type[Message]) -> UnaryFunction:
        """Create a method that reads the state after a read barrier."""

        def read(call: Call, message: bytes) -> None:
            request = _parse(call, kind, message)
            if request is None:
                return

            def current(error: ApiError | None) -> None:
                if error is not None:
                    call.fail(error)
                    return
                auth = self._member.auth
                try:
                    info = self._member.authenticate(call.metadata())
                    auth.check_apply(info, tag, request)
                    result = AUTH_APPLY[tag](auth, request)
                except ApiError as exc:
                    call.fail(exc)
                    return
                self._reply(call, result)

            self._member.read(current)

        return read

    def _reply(self, call: Call, result: ApplyResult) -> None:
        call.reply(self._member.header(result.revision) + result.body)

    def _propose(
        self, call: Call, tag: int, request: Message, info: AuthInfo | None
    ) -> None:
        def done(outcome: ApplyResult | ApiError) -> None:
            if isinstance(outcome, ApiError):
                call.fail(outcome)
            else:
                self._reply(call, outcome)

        payload = request.SerializeToString()
        self._member.propose(tag, payload, request, done, info)

    # ----- setting passwords

    def user_add(self, call: Call, message: bytes) -> None:
        """UserAdd. The password is hashed before it is proposed."""
        request = _parse(call, rpc_pb2.AuthUserAddRequest, message)
        if request is None:
            return
        if request.options.no_password:
            request.ClearField("password")
            request.ClearField("hashedPassword")
            self._as_admin(
                call, lambda info: self._propose(call, Tag.AUTH_USER_ADD, request, info)
            )
        else:
            self._set_password(call, Tag.AUTH_USER_ADD, request)

    def user_change_password(self, call: Call, message: bytes) -> None:
        """UserChangePassword. The password is hashed before it is proposed."""
        request = _parse(call, rpc_pb2.AuthUserChangePasswordRequest, message)
        if request is not None:
            self._set_password(call, Tag.AUTH_USER_CHANGE_PASSWORD, request)

    def _set_password(self, call: Call, tag: int, request: PasswordRequest) -> None:
        """Replace the password with its hash and propose the request.

        A client may send a precomputed hash instead of a password. The caller's
        permissions are checked again when the entry is applied.
        """
        password = request.password
        request.ClearField("password")
        if not password and request.hashedPassword:
            self._as_admin(call, lambda info: self._propose(call, tag, request, info))
            return
        if len(password.encode()) > passwords.PASSWORD_BYTES_MAX:
            call.fail(PASSWORD_TOO_LONG)
            return
        cost = self._member.auth.bcrypt_cost

        def admitted(info: AuthInfo | None) -> None:
            def hashed(result: Any) -> None:
                failure = failure_of(result)
                if failure is not None:
                    call.fail(failure)
                    return
                request.hashedPassword = passwords.to_wire(result)
                self._propose(call, tag, request, info)

            self._hash(call, lambda: passwords.hash_password(password, cost), hashed)

        self._as_admin(call, admitted)

    def _as_admin(
        self, call: Call, admitted: Callable[[AuthInfo | None], None]
    ) -> None:
        """Continue if the caller is root; confirm before rejecting the call."""

        def ask() -> AuthInfo | ApiError | None:
            try:
                info = self._member.authenticate(call.metadata())
                self._member.auth.check_admin(info)
            except ApiError as exc:
                return exc
            return info

        def confirmed(error: ApiError | None) -> None:
            outcome = error if error is not None else ask()
            if isinstance(outcome, ApiError):
                call.fail(outcome)
            else:
                admitted(outcome)

        outcome = ask()
        if isinstance(outcome, ApiError):
            self._member.read(confirmed)
        else:
            admitted(outcome)

    def _hash(
        self, call: Call, work: Callable[[], Any], done: Callable[[Any], None]
    ) -> None:
        def unless_cancelled(result: Any) -> None:
            if not call.cancelled():
                done(result)

        try:
            self._hashes.submit(
                lambda: None if call.cancelled() else work(), unless_cancelled
            )
        except ApiError as exc:
            call.fail(exc)

    # ----- login

    def authenticate(self, call: Call, message: bytes) -> None:
        """Verify a password and return a token."""
        request = _parse(call, rpc_pb2.AuthenticateRequest, message)
        if request is None:
            return
        login = _Login(self._member, call, request, self._hash)

        def current(error: ApiError | None) -> None:
            if error is not None:
                call.fail(error)
            else:
                login.start()

        self._member.read(current)


class _Login:
    """One login; see rule 2 of the module."""

    def __init__(
        self,
        member: Replica,
        call: Call,
        request: rpc_pb2.AuthenticateRequest,
        hash_off_loop: Callable[[Call, Callable[[], Any], Callable[[Any], None]], None],
    ) -> None:
        self._member = member
        self._call = call
        self._name = request.name
        self._password = request.password
        self._hash = hash_off_loop
        self._verified: bytes | None = None
        """The hash that the password was verified against."""
        self._attempts = 0

    def start(self) -> None:
        """Verify the password, again if the state has changed."""
        self._attempts += 1
        if self._attempts > LOGIN_ATTEMPTS_MAX:
            self._call.fail(errors.AUTH_OLD_REVISION)
            return
        try:
            check = self._member.auth.password_check(self._name)
        except ApiError as exc:
            self._call.fail(exc)
            return
        if check.hashed is not None and check.hashed == self._verified:
            self._propose(check)
        else:
            self._verify(check)

    def _verify(self, check: PasswordCheck) -> None:
        """Verify in the same time for unknown users and wrong passwords."""
        hashed = check.hashed
        if hashed is None:
            hashed = passwords.decoy_hash(self._member.auth.bcrypt_cost)
        password = self._password

        def verified(result: Any) -> None:
            failure = failure_of(result)
            if failure is not None:
                self._call.fail(failure)
            elif result and check.hashed is not None:
                self._verified = check.hashed
                self.start()
            else:
                self._call.fail(errors.AUTH_FAILED)

        self._hash(
            self._call, lambda: passwords.verify_password(password, hashed), verified
        )

    def _propose(self, check: PasswordCheck) -> None:
        """Propose the login; it is rejected if the auth revision has changed."""
        request = raft_internal_pb2.InternalAuthenticateRequest(
            name=self._name, simple_token=self._member.auth.tokens.make_prefix()
        )

        def done(outcome: ApplyResult | ApiError) -> None:
            if outcome == errors.AUTH_OLD_REVISION:
                self.start()
            elif isinstance(outcome, ApiError):
                self._call.fail(outcome)
            else:
                header = self._member.header(outcome.revision)
                self._call.reply(header + outcome.body)

        self._member.propose(
            Tag.AUTHENTICATE,
            request.SerializeToString(),
            request,
            done,
            AuthInfo(self._name, check.revision),
        )


class Identifies(Protocol):
    """Parts of a member that ``identify`` uses."""

    def authenticate(self, metadata: Mapping[str, str]) -> AuthInfo | None: ...

    def read(self, done: OnFinished) -> None: ...


def identify(
    member: Identifies,
    metadata: Mapping[str, str],
    done: Callable[[AuthInfo | ApiError | None], None],
) -> None:
    """Identify a client by its token, even if this member lags behind.

    ``done`` gets the identity, None if anonymous, or the error; inline if possible. An
    unknown token is looked up again after a read barrier, because its entry may not
    have been applied locally yet.
    """

    def ask() -> AuthInfo | ApiError | None:
        try:
            return member.authenticate(metadata)
        except ApiError as exc:
            return exc

    def current(error: ApiError | None) -> None:
        done(error if error is not None else ask())

    outcome = ask()
    token = token_of(metadata)
    may_be_new = token is not None and looks_simple(token)
    if outcome == errors.INVALID_AUTH_TOKEN and may_be_new:
        member.read(current)
    else:
        done(outcome)


MessageT = TypeVar("MessageT", bound=Message)


def _parse(call: Call, kind: type[MessageT], message: bytes) -> MessageT | None:
    """Parse the request, or fail the call and return None."""
    try:
        return kind.FromString(message)
    except DecodeError as exc:
        call.fail(errors.bad_request(f"{exc}"))
        return None
