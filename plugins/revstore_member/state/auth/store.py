"""The auth state machine: applies committed changes to users, roles and permissions.

The ``apply_*`` methods run after ``check_apply``. They are deterministic, and raise any
ApiError before making a change. Tokens live only in this member's memory, and no
replicated state depends on them.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from copy import copy
from random import Random
from typing import Any, NamedTuple

from google.protobuf.message import Message

from revstore import errors
from revstore.common import logs
from revstore.interfaces.ports import Clock
from revstore.interfaces.transport import HTTP_CLIENT_NAME
from revstore.proto import raft_internal_pb2, rpc_pb2
from revstore.proto.auth_pb2 import Permission, Role, User, UserAddOptions
from revstore.types import ApplyResult
from revstore_member.state.auth import passwords, permissions, roles
from revstore_member.state.auth.checks import AUTH_STATUS, AuthChecks
from revstore_member.state.auth.info import (
    AdmittedMetadata,
    AuthInfo,
    OutsideLogin,
    decode_outside_login,
)
from revstore_member.state.auth.permissions import OPEN_END, ROOT
from revstore_member.state.auth.state import AuthState
from revstore_member.state.auth.token_kinds import make_tokens
from revstore_member.state.auth.tokens import TOKEN_TTL_S, get_token
from revstore_member.state.mvcc.store import Store
from revstore_member.state.observers import Observers
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)

CERTIFICATE_NAME = ":client-common-name"
"""Metadata key for the common name in a verified client certificate. Only transports
can set it (see ``Call.metadata``)."""
GATEWAY_HEADER = "grpcgateway-accept"
"""Metadata key present on calls forwarded by a JSON gateway."""

DONE = ApplyResult(0)
"""An empty response at the store's current revision."""


def certificate_name(metadata: Mapping[str, str]) -> str:
    """Return the common name of the caller's verified certificate, or ""."""
    return metadata.get(CERTIFICATE_NAME) or metadata.get(HTTP_CLIENT_NAME, "")


class PasswordCheck(NamedTuple):
    """Input for verifying a password in another thread."""

    hashed: bytes | None
    """None if there is no such user."""
    revision: int
    """Auth revision at which the hash was read."""


class AuthStore(AuthChecks):
    """A member's users, roles, permissions and tokens."""

    def __init__(
        self,
        store: Store,
        *,
        clock: Clock,
        random: Random,
        token_ttl_s: float = TOKEN_TTL_S,
        bcrypt_cost: int = passwords.COST_DEFAULT,
        auth_token: str = "simple",
        certificate_users: bool = False,
        wall_now: Callable[[], float] = time.time,
    ) -> None:
        """Load the state; see ``make_tokens`` for the token arguments.

        With ``certificate_users``, a client that sends no token is identified by its
        certificate's common name (etcd's ``--client-cert-auth``).
        """
        low, high = passwords.COST_MIN, passwords.COST_MAX
        if not low <= bcrypt_cost <= high:
            raise errors.ConfigError(
                f"bcrypt cost {bcrypt_cost} is outside the range {low}..{high}"
            )
        self.bcrypt_cost = bcrypt_cost
        self._default_user = ""
        self._certificate_users = certificate_users
        self.observers: dict[object, Callable[[], None]] = {}
        """Callbacks by owner, called at once after a change that may reduce access."""
        self.role_listed: Observers[[str]] = Observers()
        """A role was added or deleted. An observer must not raise."""
        self.wall_now = wall_now
        self.tokens = make_tokens(auth_token, clock, random, token_ttl_s, wall_now)
        super().__init__(AuthState(store))

    def treat_anonymous_as(self, user: str) -> None:
        """With ``certificate_users``, give this user to calls without credentials."""
        self._default_user = user

    @property
    def users(self) -> list[str]:
        # Code point order is the same as the UTF-8 byte order that etcd uses.
        return sorted(self._state.users)

    @property
    def roles(self) -> list[str]:
        return sorted(self._state.roles)

    def reload(self) -> None:
        """Rebuild the cache after a snapshot install.

        Also revoke any tokens that the skipped log entries would have invalidated.
        """
        old, self._state = self._state, AuthState(self._state.store)
        if not self._state.enabled:
            self.tokens.clear()
            return
        for name, old_user in old.users.items():
            user = self._state.users.get(name)
            if user is None or user.password != old_user.password:
                self.tokens.invalidate_user(name)
        self.tokens.invalidate_outside(self.outside_refusal)
        self._notify_observers()

    def set_legacy(self, is_legacy: bool) -> None:
        """Choose the rules for the following entries; see ``apply.rules``."""
        self._state.set_legacy(is_legacy)
        self._notify_observers()

    def sort_permissions(self) -> None:
        """Sort each role's permissions, and drop repeated ones. No access changes."""
        for role in list(self._state.roles.values()):
            unique = {(p.key, p.range_end, p.permType): p for p in role.keyPermission}
            ordered = [unique[fields] for fields in sorted(unique)]
            self._state.put_role(Role(name=role.name, keyPermission=ordered))

    def authenticate(self, metadata: Mapping[str, str]) -> AuthInfo | None:
        """Return the caller's identity, or None if anonymous or auth is disabled.

        Raises:
            ApiError: INVALID_AUTH_TOKEN, or AUTH_OLD_REVISION for a stale JWT.
        """
        if not self._state.enabled:
            return None
        token = get_token(metadata)
        if token is None:
            return self._certificate_user(metadata)
        if type(metadata) is AdmittedMetadata:
            info = self._admitted_user(metadata.login)
        else:
            info = self.tokens.find(token, self._state.revision)
        if info is None:
            raise errors.INVALID_AUTH_TOKEN.fresh()
        return info

    def peek(self, metadata: Mapping[str, str]) -> AuthInfo | None:
        """Return the caller's identity, if any, without extending its token's life."""
        if not self._state.enabled:
            return None
        token = get_token(metadata)
        if token is None:
            return self._certificate_user(metadata)
        if type(metadata) is AdmittedMetadata:
            return self._admitted_user(metadata.login)
        try:
            return self.tokens.peek(token, self._state.revision)
        except errors.ApiError:
            return None

    def peek_user(self, metadata: Mapping[str, str]) -> str:
        """Like ``peek``, for the caller's name or ""."""
        info = self.peek(metadata)
        return info.username if info else ""

    def _admitted_user(self, login: OutsideLogin) -> AuthInfo | None:
        if self.outside_refusal(login):
            return None
        return AuthInfo(login.user, self._state.revision, login)

    def _certificate_user(self, metadata: Mapping[str, str]) -> AuthInfo | None:
        name = metadata.get(CERTIFICATE_NAME, self._default_user)
        # A gateway's certificate says nothing about the users behind it.
        if not self._certificate_users or not name or GATEWAY_HEADER in metadata:
            return None
        return AuthInfo(name, self._state.revision)

    def password_check(self, username: str) -> PasswordCheck:
        """Look up a user's hash. The caller must recheck the revision afterwards."""
        if not self._state.enabled:
            raise errors.AUTH_NOT_ENABLED.fresh()
        user = self._state.users.get(username)
        if user is None:
            return PasswordCheck(None, self._state.revision)
        if user.options.no_password:
            raise errors.NO_PASSWORD_USER.fresh()
        return PasswordCheck(user.password, self._state.revision)

    def has_password(self, username: str) -> bool:
        """Return whether this is a user whose password revstore checks itself."""
        user = self._state.users.get(username)
        return user is not None and not user.options.no_password

    def outside_refusal(self, login: OutsideLogin) -> str:
        """Return why an outside identity may not act as its user, and the way out."""
        user = self._state.users.get(login.user)
        if user is None:
            return "there is no such user; add it with --no-password"
        # Otherwise anyone who can create outside accounts could take over a local one.
        if not user.options.no_password:
            return "the user has a password; name one that was added with --no-password"
        if ROOT in user.roles and not login.may_be_root:
            return (
                "the user has the role root; set authenticator-allow-root to allow it"
            )
        return ""

    def has_wider_permission(self, role: str, wanted: Permission) -> bool:
        """Return whether a role has other access to the same range. Raises: ApiError."""
        if wanted.permType == Permission.READWRITE:
            return False
        found = self._role(role)
        positions = roles.find(found, wanted.key, wanted.range_end)
        return any(
            found.keyPermission[i].permType != wanted.permType for i in positions
        )

    def apply_enable(self, request: rpc_pb2.AuthEnableRequest) -> ApplyResult:
        if self._state.enabled:
            return DONE
        root = self._state.users.get(ROOT)
        if root is None:
            raise errors.ROOT_USER_NOT_EXIST.fresh()
        if ROOT not in root.roles:
            raise errors.ROOT_ROLE_NOT_EXIST.fresh()
        self._state.set_enabled(True)
        self._notify_observers()
        return DONE

    def apply_disable(self, request: rpc_pb2.AuthDisableRequest) -> ApplyResult:
        if self._state.enabled:
            self._state.set_enabled(False)
            self._state.bump()
            self.tokens.clear()
        return DONE

    def apply_status(self, request: rpc_pb2.AuthStatusRequest) -> ApplyResult:
        enabled, revision = self._state.enabled, self._state.revision
        return _reply(
            rpc_pb2.AuthStatusResponse(enabled=enabled, authRevision=revision)
        )

    def apply_authenticate(
        self, request: raft_internal_pb2.InternalAuthenticateRequest
    ) -> ApplyResult:
        """Issue a token. The proposer has already verified the password."""
        name, prefix, outside = request.name, request.simple_token, None
        if self.password_check(name).hashed is None:
            if name:
                raise errors.AUTH_FAILED.fresh()
            outside, prefix, wall_time = decode_outside_login(request)
            if self.outside_refusal(outside):
                raise errors.AUTH_FAILED.fresh()
            name = outside.user
        index, revision = self._state.store.applied_index, self._state.revision
        token = self.tokens.assign(name, prefix, index, revision, outside)
        if outside is not None:
            # A restart or a catch-up must not revive the token of a closed account.
            self.tokens.shorten(token, max(0.0, self.wall_now() - wall_time))
        return _reply(rpc_pb2.AuthenticateResponse(token=token))

    def apply_user_add(self, request: rpc_pb2.AuthUserAddRequest) -> ApplyResult:
        if not request.name:
            raise errors.USER_EMPTY.fresh()
        if request.name in self._state.users:
            raise errors.USER_ALREADY_EXIST.fresh()
        options = UserAddOptions(no_password=request.options.no_password)
        password = b"" if options.no_password else self._password(request)
        name = request.name.encode()
        self._state.put_user(User(name=name, password=password, options=options))
        self._state.bump()
        return DONE

    def apply_user_delete(self, request: rpc_pb2.AuthUserDeleteRequest) -> ApplyResult:
        if self._state.enabled and request.name == ROOT:
            raise errors.INVALID_AUTH_MGMT.fresh()
        self._user(request.name)
        self._state.delete_user(request.name)
        self._state.bump()
        self.tokens.invalidate_user(request.name)
        self._notify_observers()
        return DONE

    def apply_user_get(self, request: rpc_pb2.AuthUserGetRequest) -> ApplyResult:
        return _reply(rpc_pb2.AuthUserGetResponse(roles=self._user(request.name).roles))

    def apply_user_list(self, request: rpc_pb2.AuthUserListRequest) -> ApplyResult:
        return _reply(rpc_pb2.AuthUserListResponse(users=self.users))

    def apply_user_change_password(
        self, request: rpc_pb2.AuthUserChangePasswordRequest
    ) -> ApplyResult:
        user = copy(self._user(request.name))
        user.password = b"" if user.options.no_password else self._password(request)
        self._state.put_user(user)
        self._state.bump()
        self.tokens.invalidate_user(request.name)
        return DONE

    def apply_user_grant_role(
        self, request: rpc_pb2.AuthUserGrantRoleRequest
    ) -> ApplyResult:
        user = self._user(request.user)
        # The root role can be granted without being created first.
        if request.role != ROOT and request.role not in self._state.roles:
            raise errors.ROLE_NOT_FOUND.fresh()
        if request.role not in user.roles:
            self._set_roles(user, [*user.roles, request.role])
            self._state.bump()
            if request.role == ROOT and user.options.no_password:
                self.tokens.invalidate_outside(self.outside_refusal)
                self._notify_observers()
        return DONE

    def apply_user_revoke_role(
        self, request: rpc_pb2.AuthUserRevokeRoleRequest
    ) -> ApplyResult:
        if self._state.enabled and request.name == request.role == ROOT:
            raise errors.INVALID_AUTH_MGMT.fresh()
        user = self._user(request.name)
        if request.role not in user.roles:
            raise errors.ROLE_NOT_GRANTED.fresh()
        self._set_roles(user, [role for role in user.roles if role != request.role])
        self._state.bump()
        self._notify_observers()
        return DONE

    def apply_role_add(self, request: rpc_pb2.AuthRoleAddRequest) -> ApplyResult:
        if not request.name:
            raise errors.ROLE_EMPTY.fresh()
        if request.name in self._state.roles:
            raise errors.ROLE_ALREADY_EXIST.fresh()
        self._state.put_role(Role(name=request.name.encode()))
        self._state.bump()
        self.role_listed.notify(request.name)
        return DONE

    def apply_role_delete(self, request: rpc_pb2.AuthRoleDeleteRequest) -> ApplyResult:
        if self._state.enabled and request.role == ROOT:
            raise errors.INVALID_AUTH_MGMT.fresh()
        self._role(request.role)
        self._state.delete_role(request.role)
        holders = sorted(self._state.holders(request.role))
        for name in holders:
            user = self._state.users[name]
            self._set_roles(user, [r for r in user.roles if r != request.role])
        self._state.bump()
        self.role_listed.notify(request.role)
        if holders:  # Checking every watcher again can take seconds.
            self._notify_observers()
        return DONE

    def apply_role_get(self, request: rpc_pb2.AuthRoleGetRequest) -> ApplyResult:
        perms: Iterable[Permission] = self._role(request.role).keyPermission
        if request.role == ROOT:
            perms = [Permission(permType=Permission.READWRITE, range_end=OPEN_END)]
        return _reply(rpc_pb2.AuthRoleGetResponse(perm=perms))

    def apply_role_list(self, request: rpc_pb2.AuthRoleListRequest) -> ApplyResult:
        return _reply(rpc_pb2.AuthRoleListResponse(roles=self.roles))

    def apply_role_grant_permission(
        self, request: rpc_pb2.AuthRoleGrantPermissionRequest
    ) -> ApplyResult:
        if not request.HasField("perm"):
            raise errors.PERMISSION_NOT_GIVEN.fresh()
        new = request.perm
        if not permissions.is_grantable(new):
            raise errors.INVALID_AUTH_MGMT.fresh()
        if self.is_legacy and new.permType not in Permission.Type.values():
            raise errors.INVALID_AUTH_MGMT.fresh()
        role = self._role(request.name)
        grant = roles.grant_legacy if self.is_legacy else roles.grant
        self._state.put_role(grant(role, new))
        self._state.bump()
        # The permission may have replaced a wider one.
        if roles.find(role, new.key, new.range_end):
            self._notify_holders(request.name)
        return DONE

    def apply_role_revoke_permission(
        self, request: rpc_pb2.AuthRoleRevokePermissionRequest
    ) -> ApplyResult:
        role = self._role(request.role)
        if not roles.find(role, request.key, request.range_end):
            raise errors.PERMISSION_NOT_GRANTED.fresh()
        self._state.put_role(roles.revoke(role, request.key, request.range_end))
        self._state.bump()
        self._notify_holders(request.role)
        return DONE

    def _notify_holders(self, role: str) -> None:
        if self._state.holders(role):
            self._notify_observers()

    def _notify_observers(self) -> None:
        for observer in list(self.observers.values()):
            try:
                observer()
            except Exception:
                # Otherwise this member alone would roll the entry back.
                LOG.exception("failed to check the permissions of a stream")

    def _password(
        self,
        request: rpc_pb2.AuthUserAddRequest | rpc_pb2.AuthUserChangePasswordRequest,
    ) -> bytes:
        if self.is_legacy:
            return passwords.require_hash(request.hashedPassword)
        seed = f"{self.revision} {request.name}"
        return passwords.from_entry(request.password, request.hashedPassword, seed)

    def _user(self, name: str) -> User:
        user = self._state.users.get(name)
        if user is None:
            raise errors.USER_NOT_FOUND.fresh()
        return user

    def _role(self, name: str) -> Role:
        role = self._state.roles.get(name)
        if role is None:
            raise errors.ROLE_NOT_FOUND.fresh()
        return role

    def _set_roles(self, user: User, names: list[str]) -> None:
        user = copy(user)
        user.roles[:] = sorted(names)
        self._state.put_user(user)


def _reply(response: Message) -> ApplyResult:
    return ApplyResult(0, response.SerializeToString())


AUTH_APPLY: dict[int, Callable[[AuthStore, Any], ApplyResult]] = {
    Tag.AUTH_ENABLE: AuthStore.apply_enable,
    Tag.AUTH_DISABLE: AuthStore.apply_disable,
    Tag.AUTHENTICATE: AuthStore.apply_authenticate,
    AUTH_STATUS: AuthStore.apply_status,
    Tag.AUTH_USER_ADD: AuthStore.apply_user_add,
    Tag.AUTH_USER_DELETE: AuthStore.apply_user_delete,
    Tag.AUTH_USER_GET: AuthStore.apply_user_get,
    Tag.AUTH_USER_CHANGE_PASSWORD: AuthStore.apply_user_change_password,
    Tag.AUTH_USER_GRANT_ROLE: AuthStore.apply_user_grant_role,
    Tag.AUTH_USER_REVOKE_ROLE: AuthStore.apply_user_revoke_role,
    Tag.AUTH_USER_LIST: AuthStore.apply_user_list,
    Tag.AUTH_ROLE_LIST: AuthStore.apply_role_list,
    Tag.AUTH_ROLE_ADD: AuthStore.apply_role_add,
    Tag.AUTH_ROLE_DELETE: AuthStore.apply_role_delete,
    Tag.AUTH_ROLE_GET: AuthStore.apply_role_get,
    Tag.AUTH_ROLE_GRANT_PERMISSION: AuthStore.apply_role_grant_permission,
    Tag.AUTH_ROLE_REVOKE_PERMISSION: AuthStore.apply_role_revoke_permission,
}
"""Handlers, keyed by InternalRaftRequest field number."""
