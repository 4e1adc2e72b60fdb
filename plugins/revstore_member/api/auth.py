"""The etcdserverpb.Auth service: users, roles, permissions and login.

Invariants:

1. Plaintext passwords never appear in log entries, log messages or errors.
2. Hashing runs on another thread, so users can change in the meantime. If they have by
   the time a login entry is applied, its token is withheld and the login is retried.
3. Permissions are enforced when an entry is applied. Their checks here only avoid wasted
   work, and are repeated after a read barrier before a call is rejected.
4. Read-only methods use a read barrier, whereas etcd sends them through the log.
5. etcd stores invalid hashes and unknown permission types, so an entry with one takes
   effect. They are therefore rejected here, before they are proposed.
6. An empty password would let everyone in. It is rejected when it is set, and since
   stored accounts may have one, also at login.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from typing import Any

from google.protobuf.message import Message

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.transport import Call, Method
from revstore.proto import raft_internal_pb2, rpc_pb2
from revstore.proto.auth_pb2 import Permission
from revstore.types import ApplyResult
from revstore_member.api.messages import (
    RequestContext,
    on_success,
    reply_callback,
    reply_with,
    unary_methods,
)
from revstore_member.replica.replica import Replica
from revstore_member.state.apply import wire
from revstore_member.state.auth import passwords
from revstore_member.state.auth.checks import AUTH_STATUS
from revstore_member.state.auth.hash_queue import HashJob, HashQueue, Source
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.store import AUTH_APPLY, PasswordCheck
from revstore_member.state.auth.tokens import get_token, looks_simple
from revstore_member.state.requests import Tag

SERVICE = "/etcdserverpb.Auth/"

LOGIN_ATTEMPTS_MAX = 16
"""Limits login retries when users or roles keep changing."""

PASSWORD_TOO_LONG = ApiError(
    errors.Code.INVALID_ARGUMENT,
    f"revstore: password is longer than {passwords.PASSWORD_BYTES_MAX} bytes; "
    "use a shorter one",
)

PASSWORD_EMPTY = ApiError(
    errors.Code.INVALID_ARGUMENT,
    "revstore: password is empty; choose one, or for a user who logs in with a "
    "certificate, add the user with --no-password",
)

PasswordRequest = rpc_pb2.AuthUserAddRequest | rpc_pb2.AuthUserChangePasswordRequest
Hashes = Callable[[], HashQueue]
LogInOutside = Callable[[RequestContext, Source, str, str], None]
"""Serves a login, given its name and password, through an authenticator."""


def methods(
    replica: Replica,
    make_hashes: Hashes | None = None,
    log_in_outside: LogInOutside | None = None,
) -> list[Method]:
    hashes = cache(make_hashes or partial(HashQueue, replica.run_in_thread))
    return unary_methods(
        replica,
        SERVICE.strip("/"),
        AuthEnable=partial(_write, Tag.AUTH_ENABLE),
        AuthDisable=partial(_write, Tag.AUTH_DISABLE),
        AuthStatus=partial(_read, AUTH_STATUS),
        Authenticate=partial(_authenticate, hashes, log_in_outside),
        UserAdd=partial(_set_password, hashes, Tag.AUTH_USER_ADD),
        UserGet=partial(_read, Tag.AUTH_USER_GET),
        UserList=partial(_read, Tag.AUTH_USER_LIST),
        UserDelete=partial(_write, Tag.AUTH_USER_DELETE),
        UserChangePassword=partial(
            _set_password, hashes, Tag.AUTH_USER_CHANGE_PASSWORD
        ),
        UserGrantRole=partial(_write, Tag.AUTH_USER_GRANT_ROLE),
        UserRevokeRole=partial(_write, Tag.AUTH_USER_REVOKE_ROLE),
        RoleAdd=partial(_write, Tag.AUTH_ROLE_ADD),
        RoleGet=partial(_read, Tag.AUTH_ROLE_GET),
        RoleList=partial(_read, Tag.AUTH_ROLE_LIST),
        RoleDelete=partial(_write, Tag.AUTH_ROLE_DELETE),
        RoleGrantPermission=_grant_permission,
        RoleRevokePermission=partial(_write, Tag.AUTH_ROLE_REVOKE_PERMISSION),
    )


def _read(tag: int, context: RequestContext, request: Message) -> None:
    replica = context.replica

    def read() -> None:
        replica.auth.check_call(context.identify(), tag, request)
        reply_with(replica, context.call, AUTH_APPLY[tag](replica.auth, request))

    replica.read(context.then(read))


def _write(tag: int, context: RequestContext, request: Message) -> None:
    _when_identified(context, tag, request, partial(context.propose, tag, request))


def _when_identified(
    context: RequestContext,
    tag: int,
    request: Message,
    propose: Callable[[AuthInfo | None], None],
) -> None:
    def proceed(info: AuthInfo | None) -> None:
        context.replica.auth.check_early(info, tag, request)
        propose(info)

    try:
        info = context.identify()
    except ApiError as error:
        token = get_token(context.call.metadata())
        if error != errors.INVALID_AUTH_TOKEN or not (token and looks_simple(token)):
            raise
        # This member may not have applied the token's login entry yet.
        context.replica.read(context.then(lambda: proceed(context.identify())))
    else:
        proceed(info)


def _grant_permission(
    context: RequestContext, request: rpc_pb2.AuthRoleGrantPermissionRequest
) -> None:
    """Grant a permission, in place of any wider one for the same range.

    The entry alone may keep that one (``permissions.grant``), and with it the access
    that the caller is taking away. The range is then revoked, and granted again.
    """
    replica, perm = context.replica, request.perm
    if perm.permType not in Permission.Type.values():
        raise errors.INVALID_AUTH_MGMT.fresh()

    def grant(info: AuthInfo | None) -> None:
        done = on_success(context.call, partial(on_granted, info))
        tag = Tag.AUTH_ROLE_GRANT_PERMISSION
        replica.propose(tag, context.encode(request), request, done, info)

    def on_granted(info: AuthInfo | None, result: ApplyResult) -> None:
        if not replica.auth.has_wider_permission(request.name, perm):
            reply_with(replica, context.call, result)
            return
        revocation = rpc_pb2.AuthRoleRevokePermissionRequest(
            role=request.name, key=perm.key, range_end=perm.range_end
        )
        done = context.then(partial(grant, info))
        tag = Tag.AUTH_ROLE_REVOKE_PERMISSION
        replica.propose(tag, wire.encode(revocation), revocation, done, info)

    _when_identified(context, Tag.AUTH_ROLE_GRANT_PERMISSION, request, grant)


def _set_password(
    hashes: Hashes, tag: int, context: RequestContext, request: PasswordRequest
) -> None:
    """Replace the password with its hash, unless the client sent a hash instead."""
    password = request.password
    request.ClearField("password")
    needs_hash = bool(password) or not request.hashedPassword
    if isinstance(request, rpc_pb2.AuthUserAddRequest) and request.options.no_password:
        request.ClearField("hashedPassword")
        needs_hash = False
    elif len(password.encode()) > passwords.PASSWORD_BYTES_MAX:
        raise PASSWORD_TOO_LONG.fresh()
    elif needs_hash and passwords.is_empty(password):
        raise PASSWORD_EMPTY.fresh()

    source = Source(_host(context.call))

    def proceed(info: AuthInfo | None) -> None:
        def on_hashed(hashed: bytes) -> None:
            request.hashedPassword = passwords.to_wire(hashed)
            context.propose(tag, request, info)

        def on_probed(hashed: bytes, is_empty: bool) -> None:
            if is_empty:
                raise PASSWORD_EMPTY.fresh()
            on_hashed(hashed)

        if needs_hash:
            cost = context.replica.auth.bcrypt_cost
            work = partial(passwords.hash_password, password, cost)
            _hash(hashes, context, source, work, on_hashed)
        elif request.hashedPassword:
            hashed = passwords.require_hash(request.hashedPassword)
            probe = partial(passwords.is_hash_of_empty, hashed)
            _hash(hashes, context, source, probe, partial(on_probed, hashed))
        else:
            context.propose(tag, request, info)

    try:
        info = context.require_admin()
    except ApiError:
        context.replica.read(context.then(lambda: proceed(context.require_admin())))
    else:
        proceed(info)


def _authenticate(
    hashes: Hashes,
    log_in_outside: LogInOutside | None,
    context: RequestContext,
    request: rpc_pb2.AuthenticateRequest,
) -> None:
    replica, call = context.replica, context.call
    name, password = request.name, request.password
    source = Source(_host(call), name, passwords.group_of(name, password))
    attempts = 0

    def begin() -> None:
        auth = replica.auth
        if log_in_outside and auth.enabled and not auth.has_password(name):
            log_in_outside(context, source, name, password)
        else:
            attempt()

    def attempt(verified_hash: bytes | None = None) -> None:
        nonlocal attempts
        attempts += 1
        if attempts > LOGIN_ATTEMPTS_MAX:
            raise errors.AUTH_OLD_REVISION.fresh()
        check = replica.auth.password_check(name)
        if check.hashed is not None and check.hashed == verified_hash:
            propose(check)
        else:
            verify(check)

    def verify(check: PasswordCheck) -> None:
        def on_verified(matches: bool) -> None:
            if not matches or check.hashed is None or passwords.is_empty(password):
                raise errors.AUTH_FAILED.fresh()
            attempt(check.hashed)

        hashed = check.hashed
        if hashed is None:
            # Hash anyway, so that timing does not reveal which users exist.
            hashed = passwords.decoy_hash(replica.auth.bcrypt_cost)
        work = partial(passwords.verify_password, password, hashed)
        _hash(hashes, context, source, work, on_verified)

    def propose(check: PasswordCheck) -> None:
        def done(result: ApplyResult | ApiError) -> None:
            if (
                isinstance(result, ApplyResult)
                and replica.auth.revision != check.revision
            ):
                on_success(call, attempt)(check.hashed)
            else:
                reply_callback(replica, call)(result)

        login = raft_internal_pb2.InternalAuthenticateRequest(
            name=name, simple_token=replica.auth.tokens.make_prefix()
        )
        replica.propose(Tag.AUTHENTICATE, login.SerializeToString(), login, done)

    replica.read(context.then(begin))


def _host(call: Call) -> str:
    """Return the client's address without the port, which changes with each retry."""
    return call.peer().rsplit(":", 1)[0]


def _hash(
    hashes: Hashes,
    context: RequestContext,
    source: Source,
    work: Callable[[], Any],
    step: Callable[[Any], None],
) -> None:
    call = context.call

    def done(result: Any) -> None:
        if not call.cancelled():
            on_success(call, step)(result)

    hashes().submit(HashJob(source, len(context.payload), work, done, call.cancelled))
