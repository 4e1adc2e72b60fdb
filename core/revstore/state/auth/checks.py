"""Permission checks for requests.

Invariants:

1. All checks pass while auth is disabled.
2. A check depends only on replicated rows and its arguments, so all members get the
   same result when they apply an entry.
3. The order of errors is: no user, outdated token, missing permission. Checks for root
   skip the second one, because they look up the user's current roles.
4. A transaction needs the permissions for all its operations, in both branches at every
   depth. Otherwise the result would reveal which branch was taken, and so data that the
   user may not read.
5. Requests with tags that are not listed need the role root.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from google.protobuf.message import Message

from revstore import errors
from revstore.proto import rpc_pb2
from revstore.requests import Tag
from revstore.state.auth.info import AuthInfo, Identity
from revstore.state.auth.permissions import ROOT, UserPermissions, request_range
from revstore.state.auth.state import AuthState

RANGE = 3
"""Field number of a range request in the log; old logs may contain one."""

AUTH_STATUS = 1013
"""Field number of an AuthStatus request."""

UNCHECKED_TAGS = frozenset(
    {
        Tag.ALARM,
        Tag.LEASE_CHECKPOINT,
        Tag.CLUSTER_VERSION_SET,
        Tag.CLUSTER_MEMBER_ATTR_SET,
        Tag.DOWNGRADE_INFO_SET,
    }
)
"""Entries that members propose themselves. If clients can send such a request, its
service checks for root first."""


class AuthChecks:
    """Checks based on the auth state; ``AuthStore`` adds the changes."""

    def __init__(self, state: AuthState) -> None:
        self._state = state
        self._by_tag: dict[int, Callable[[Identity | None, Any], None]] = {
            RANGE: lambda info, req: self.check_range(info, req.key, req.range_end),
            Tag.PUT: self.check_put,
            Tag.DELETE_RANGE: self.check_delete,
            Tag.TXN: self.check_txn,
            Tag.LEASE_GRANT: lambda info, req: self.check_authenticated(info),
            Tag.LEASE_REVOKE: lambda info, req: self.check_lease_revoke(info, req.ID),
            Tag.AUTHENTICATE: lambda info, req: self.check_not_stale(info),
            # Clients send this request before they authenticate.
            AUTH_STATUS: lambda info, req: None,
            Tag.AUTH_USER_GET: self.check_user_get,
            Tag.AUTH_ROLE_GET: self.check_role_get,
        }

    @property
    def enabled(self) -> bool:
        """True if permissions are enforced."""
        return self._state.enabled

    @property
    def revision(self) -> int:
        """Auth revision; increases with each change of users, roles or ``enabled``."""
        return self._state.revision

    def internal_info(self) -> AuthInfo:
        """Return the identity for requests that a member proposes itself, such as
        revoking expired leases. It is the user root, which always has its role while
        auth is enabled."""
        return AuthInfo(ROOT, self._state.revision)

    def _permissions(self, info: Identity | None) -> UserPermissions:
        if info is None or not info.username or not info.revision:
            raise errors.USER_EMPTY.fresh()
        if info.revision < self._state.revision:
            raise errors.AUTH_OLD_REVISION.fresh()
        permissions = self._state.permissions(info.username)
        if permissions is None:
            raise errors.PERMISSION_DENIED.fresh()
        return permissions

    def check_authenticated(self, info: Identity | None) -> None:
        """Check that the user exists.

        Raises:
            ApiError: USER_EMPTY, AUTH_OLD_REVISION or PERMISSION_DENIED (no such user).
        """
        if self._state.enabled:
            self._permissions(info)

    def check_not_stale(self, info: Identity | None) -> None:
        """Check that the identity, if there is one, is not outdated.

        Raises:
            ApiError: AUTH_OLD_REVISION.
        """
        if not self._state.enabled or info is None or not info.username:
            return
        if info.revision < self._state.revision:
            raise errors.AUTH_OLD_REVISION.fresh()

    def check_admin(self, info: Identity | None) -> None:
        """Check that the user has the role root.

        Raises:
            ApiError: USER_EMPTY, USER_NOT_FOUND or PERMISSION_DENIED.
        """
        if not self._state.enabled:
            return
        if info is None or not info.username:
            raise errors.USER_EMPTY.fresh()
        permissions = self._state.permissions(info.username)
        if permissions is None:
            raise errors.USER_NOT_FOUND.fresh()
        if not permissions.is_root:
            raise errors.PERMISSION_DENIED.fresh()

    def check_user_get(
        self, info: Identity | None, request: rpc_pb2.AuthUserGetRequest
    ) -> None:
        """Check that the request is for the user itself, or that the user has the role
        root.

        Raises:
            ApiError: USER_EMPTY, USER_NOT_FOUND or PERMISSION_DENIED.
        """
        if info is None or not info.username or info.username != request.name:
            self.check_admin(info)

    def check_role_get(
        self, info: Identity | None, request: rpc_pb2.AuthRoleGetRequest
    ) -> None:
        """Check that the user has the requested role, or the role root.

        Raises:
            ApiError: USER_EMPTY, USER_NOT_FOUND or PERMISSION_DENIED.
        """
        user = None if info is None else self._state.users.get(info.username)
        if user is None or request.role not in user.roles:
            self.check_admin(info)

    def check_range(self, info: Identity | None, key: bytes, range_end: bytes) -> None:
        """Check for read permission on the whole range, which is in etcd's form.

        Raises:
            ApiError: USER_EMPTY, AUTH_OLD_REVISION or PERMISSION_DENIED.
        """
        if self._state.enabled:
            _need_read(self._permissions(info), key, range_end)

    def check_put(self, info: Identity | None, request: rpc_pb2.PutRequest) -> None:
        """Check the permissions for a put.

        It needs write permission on the key, and on all keys of the lease if one is
        given. It needs read permission if the previous pair is requested.

        Raises:
            ApiError: USER_EMPTY, AUTH_OLD_REVISION or PERMISSION_DENIED.
        """
        if self._state.enabled:
            self._put(self._permissions(info), request)

    def check_delete(
        self, info: Identity | None, request: rpc_pb2.DeleteRangeRequest
    ) -> None:
        """Check for write permission on the range, and read if previous pairs are
        requested.

        Raises:
            ApiError: USER_EMPTY, AUTH_OLD_REVISION or PERMISSION_DENIED.
        """
        if self._state.enabled:
            _need_delete(self._permissions(info), request)

    def check_txn(self, info: Identity | None, request: rpc_pb2.TxnRequest) -> None:
        """Check the permissions for all compares and operations, in both branches.

        An empty transaction needs no permission.

        Raises:
            ApiError: USER_EMPTY, AUTH_OLD_REVISION or PERMISSION_DENIED.
        """
        if self._state.enabled and _names_keys(request):
            permissions = self._permissions(info)
            if not permissions.is_root:
                self._txn(permissions, request)

    def _put(self, permissions: UserPermissions, request: rpc_pb2.PutRequest) -> None:
        if permissions.is_root:
            return
        if not permissions.write.covers_key(request.key):
            raise errors.PERMISSION_DENIED.fresh()
        if request.prev_kv and not permissions.read.covers_key(request.key):
            raise errors.PERMISSION_DENIED.fresh()
        if request.lease:
            self._lease_write(permissions, request.lease)

    def _txn(self, permissions: UserPermissions, request: rpc_pb2.TxnRequest) -> None:
        for compare in request.compare:
            _need_read(permissions, compare.key, compare.range_end)
        self._ops(permissions, request.success)
        self._ops(permissions, request.failure)

    def _ops(
        self, permissions: UserPermissions, ops: Iterable[rpc_pb2.RequestOp]
    ) -> None:
        for op in ops:
            kind = op.WhichOneof("request")
            if kind == "request_range":
                _need_read(
                    permissions, op.request_range.key, op.request_range.range_end
                )
            elif kind == "request_put":
                self._put(permissions, op.request_put)
            elif kind == "request_delete_range":
                _need_delete(permissions, op.request_delete_range)
            elif kind == "request_txn":
                self._txn(permissions, op.request_txn)

    def _lease_write(self, permissions: UserPermissions, lease_id: int) -> None:
        """Check for write permission on all keys of a lease. A user who attaches a key
        to a lease may also revoke it, which deletes all of them."""
        for key in self._state.keys_of_lease(lease_id):
            if not permissions.write.covers_key(key):
                raise errors.PERMISSION_DENIED.fresh()

    def check_lease_revoke(self, info: Identity | None, lease_id: int) -> None:
        """Check for the role root, or write permission on every key of the lease.

        Also used for renewals.

        Raises:
            ApiError: USER_EMPTY, AUTH_OLD_REVISION or PERMISSION_DENIED.
        """
        if not self._state.enabled or self._is_admin(info):
            return
        self._lease_write(self._permissions(info), lease_id)

    def check_lease_ttl(self, info: Identity | None, lease_id: int) -> None:
        """Check for read permission on every key of the lease.

        This is for responses that list the keys; for others use
        ``check_authenticated``.

        Raises:
            ApiError: USER_EMPTY, AUTH_OLD_REVISION or PERMISSION_DENIED.
        """
        self.check_leases(info, (lease_id,))

    def check_leases(self, info: Identity | None, lease_ids: Sequence[int]) -> None:
        """Check for the role root, or read permission on every key of all these leases.

        Raises:
            ApiError: USER_EMPTY, AUTH_OLD_REVISION or PERMISSION_DENIED.
        """
        if not self._state.enabled or self._is_admin(info):
            return
        permissions = self._permissions(info)
        for lease_id in lease_ids:
            for key in self._state.keys_of_lease(lease_id):
                if not permissions.read.covers_key(key):
                    raise errors.PERMISSION_DENIED.fresh()

    def _is_admin(self, info: Identity | None) -> bool:
        if info is None:
            return False
        permissions = self._state.permissions(info.username)
        return permissions is not None and permissions.is_root

    def check_apply(self, info: Identity | None, tag: int, request: Message) -> None:
        """Check a committed entry before it is applied.

        ``info`` has the user and the auth revision from the entry's header. None or an
        empty name means that the client was not authenticated.

        Raises:
            ApiError: USER_EMPTY, AUTH_OLD_REVISION or PERMISSION_DENIED, the same on
                all members.
        """
        if not self._state.enabled:
            return
        check = self._by_tag.get(tag)
        if check is not None:
            check(info, request)
        elif tag not in UNCHECKED_TAGS:
            self.check_admin(info)


def _names_keys(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether a transaction has any comparison or operation, at any depth."""
    return bool(request.compare) or any(
        op.WhichOneof("request") != "request_txn" or _names_keys(op.request_txn)
        for branch in (request.success, request.failure)
        for op in branch
    )


def _need_read(permissions: UserPermissions, key: bytes, range_end: bytes) -> None:
    if permissions.is_root:
        return
    if not permissions.read.covers(*request_range(key, range_end)):
        raise errors.PERMISSION_DENIED.fresh()


def _need_delete(
    permissions: UserPermissions, request: rpc_pb2.DeleteRangeRequest
) -> None:
    if permissions.is_root:
        return
    start, end = request_range(request.key, request.range_end)
    if not permissions.write.covers(start, end):
        raise errors.PERMISSION_DENIED.fresh()
    if request.prev_kv and not permissions.read.covers(start, end):
        raise errors.PERMISSION_DENIED.fresh()
