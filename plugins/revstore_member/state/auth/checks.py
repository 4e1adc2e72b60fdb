"""Permission checks for requests.

A failed check raises ApiError. In order of precedence, the errors are USER_EMPTY,
AUTH_OLD_REVISION and PERMISSION_DENIED. Admin checks look up the user's current roles,
so they accept a stale identity. All checks pass while auth is disabled.

Checks depend only on replicated state, so every member reaches the same decision when
it applies an entry. ``check_apply`` is exactly as strict as etcd is at that point;
anything stricter belongs in ``check_call``, which runs before a request is proposed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from revstore import errors
from revstore.proto import rpc_pb2
from revstore_member.state.auth.denial import DenialError, deny
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.lease_keys import find_lease_key_outside
from revstore_member.state.auth.permissions import RangeSet, UserPermissions
from revstore_member.state.auth.state import AuthState
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.plans import AnyTxn, PutPlan, TxnPlan, levels
from revstore_member.state.requests import Tag

RANGE = 3
AUTH_STATUS = 1013
"""InternalRaftRequest field numbers for reads, which etcd's logs may contain."""

UNCHECKED_TAGS = frozenset(
    {
        Tag.ALARM,
        Tag.LEASE_CHECKPOINT,
        Tag.CLUSTER_VERSION_SET,
        Tag.CLUSTER_MEMBER_ATTR_SET,
        Tag.DOWNGRADE_INFO_SET,
    }
)
"""Internal entry types. If a client triggers one, the service requires root."""


class AuthChecks:
    """The read-only half of ``AuthStore``."""

    def __init__(self, state: AuthState) -> None:
        self._state = state
        self._by_tag: dict[int, Callable[[AuthInfo | None, Any], None]] = {
            RANGE: lambda info, req: self.check_range(info, req.key, req.range_end),
            Tag.PUT: self.check_put,
            Tag.DELETE_RANGE: self.check_delete,
            Tag.TXN: self.check_txn,
            Tag.LEASE_GRANT: lambda info, req: self.check_authenticated(info),
            Tag.LEASE_REVOKE: lambda info, req: self.check_lease_revoke(info, req.ID),
            # Clients send these requests before they authenticate.
            Tag.AUTHENTICATE: lambda info, req: None,
            AUTH_STATUS: lambda info, req: None,
            Tag.AUTH_USER_GET: lambda info, req: self._check_user_get(info, req.name),
            Tag.AUTH_ROLE_GET: lambda info, req: self._check_role_get(info, req.role),
        }

    @property
    def state(self) -> AuthState:
        """The users and roles; a snapshot replaces this object."""
        return self._state

    @property
    def enabled(self) -> bool:
        return self._state.enabled

    @property
    def revision(self) -> int:
        """The auth revision, which increases whenever users or roles change."""
        return self._state.revision

    @property
    def is_legacy(self) -> bool:
        """See ``AuthState.is_legacy``."""
        return self._state.is_legacy

    def _permissions(
        self, info: AuthInfo | None, key: bytes = b"", range_end: bytes = b""
    ) -> UserPermissions:
        """The range is only for the error, if there is no such user."""
        if info is None or not info.username or not info.revision:
            raise errors.USER_EMPTY.fresh()
        if info.revision < self._state.revision:
            raise errors.AUTH_OLD_REVISION.fresh()
        permissions = self._state.permissions(info.username)
        if permissions is None:
            raise deny(key, range_end)
        return permissions

    def may_write_anything(self, info: AuthInfo | None) -> bool:
        """Return whether all puts, deletions, transactions and grants would pass."""
        if not self._state.enabled:
            return True
        try:
            return self._permissions(info).is_root
        except errors.ApiError:
            return False

    def check_authenticated(self, info: AuthInfo | None) -> None:
        """Require an existing user."""
        if self._state.enabled:
            self._permissions(info)

    def check_admin(self, info: AuthInfo | None) -> None:
        """Require the root role. An unknown user raises USER_NOT_FOUND."""
        if not self._state.enabled:
            return
        if info is None or not info.username:
            raise errors.USER_EMPTY.fresh()
        permissions = self._state.permissions(info.username)
        if permissions is None:
            raise errors.USER_NOT_FOUND.fresh()
        if not permissions.is_root:
            raise errors.PERMISSION_DENIED.fresh()

    def _check_user_get(self, info: AuthInfo | None, name: str) -> None:
        if info is None or not info.username or info.username != name:
            self.check_admin(info)

    def _check_role_get(self, info: AuthInfo | None, role: str) -> None:
        user = None if info is None else self._state.users.get(info.username)
        if user is None or role not in user.roles:
            self.check_admin(info)

    def check_range(self, info: AuthInfo | None, key: bytes, range_end: bytes) -> None:
        """Require read access to the whole range."""
        if self._state.enabled:
            _require_read(self._permissions(info, key, range_end), key, range_end)

    def check_put(self, info: AuthInfo | None, request: PutPlan) -> None:
        """Require write access to the key and to every key attached to its lease.

        ``prev_kv`` also requires read access.
        """
        if not self._state.enabled:
            return
        permissions = self._permissions(info, request.key)
        if not permissions.is_root:
            _require_put(permissions, request)
            if request.lease:
                # Attaching a key to a lease requires the right to revoke that lease.
                self._require_lease(permissions.write, request.lease)

    def check_delete(
        self, info: AuthInfo | None, request: rpc_pb2.DeleteRangeRequest
    ) -> None:
        """Require write access to the range, plus read access for ``prev_kv``."""
        if self._state.enabled:
            permissions = self._permissions(info, request.key, request.range_end)
            _require_delete(permissions, request)

    def check_txn(self, info: AuthInfo | None, request: AnyTxn) -> None:
        """Check every comparison and operation, in both branches and at every depth.

        Checking only the branch taken would leak the result of the comparisons.
        """
        if self._state.enabled and _touches_keys(request):
            try:
                permissions = self._permissions(info)
            except DenialError:  # There is no such user; name the first key.
                for plan in levels(request):
                    _require_txn(UserPermissions(False, ()), plan, set())
                raise
            if not permissions.is_root:
                leases: set[int] = set()
                for plan in levels(request):
                    _require_txn(permissions, plan, leases)
                for lease_id in leases - {0}:
                    self._require_lease(permissions.write, lease_id)

    def _require_lease(self, allowed: RangeSet, lease_id: int) -> None:
        key = find_lease_key_outside(self._state.store, lease_id, allowed.next_gap)
        if key is not None:
            raise deny(key)

    def check_lease_revoke(self, info: AuthInfo | None, lease_id: int) -> None:
        """Require root, or write access to all the lease's keys."""
        if self._state.enabled and not self._is_admin(info):
            self._require_lease(self._permissions(info).write, lease_id)

    def check_leases(self, info: AuthInfo | None, lease_ids: Sequence[int]) -> None:
        """Require root, or read access to all keys attached to these leases."""
        if self._state.enabled and not self._is_admin(info):
            readable = self._permissions(info).read
            for lease_id in lease_ids:
                self._require_lease(readable, lease_id)

    def _is_admin(self, info: AuthInfo | None) -> bool:
        permissions = None if info is None else self._state.permissions(info.username)
        return permissions is not None and permissions.is_root

    def check_apply(self, info: AuthInfo | None, tag: int, request: object) -> None:
        """Check a committed entry before it is applied.

        ``info`` comes from the entry's header; None or an empty name means anonymous.
        """
        try:
            self.check_call(info, tag, request)
        except errors.ApiError:
            if self._state.is_legacy or self._is_checked_by_etcd(tag, request):
                raise

    def _is_checked_by_etcd(self, tag: int, request: Any) -> bool:
        if tag == Tag.LEASE_REVOKE:
            # etcd checks the user once for each of the lease's keys, and it may have none.
            store = self._state.store
            key = find_lease_key_outside(store, request.ID, RangeSet().next_gap)
            return key is not None
        # Only the proposer checks these. An automatic compaction names no user at all.
        return tag not in (Tag.LEASE_GRANT, Tag.COMPACTION)

    def check_early(self, info: AuthInfo | None, tag: int, request: object) -> None:
        """Check an outside login's request before it is proposed, if it must not be root.

        Its entry names only the user, who may have been granted root by the time that
        it is applied. Checks for root accept a stale identity, and would let it pass.
        """
        if info is not None and info.outside and not info.outside.may_be_root:
            self.check_call(info, tag, request)

    def check_call(self, info: AuthInfo | None, tag: int, request: object) -> None:
        """Check a client's request. Unknown tags require root."""
        if not self._state.enabled:
            return
        check = self._by_tag.get(tag)
        if check is not None:
            check(info, request)
        elif tag not in UNCHECKED_TAGS:
            self.check_admin(info)


def _touches_keys(request: AnyTxn) -> bool:
    """Return whether a transaction has any comparison or operation, at any depth."""
    if isinstance(request, TxnPlan) and not request.is_nested:
        return request.width > 0
    return any(
        plan.compares
        or any(
            type(o) is not rpc_pb2.TxnRequest for o in (*plan.success, *plan.failure)
        )
        for plan in levels(request)
    )


def _require_txn(permissions: UserPermissions, plan: TxnPlan, leases: set[int]) -> None:
    """Check one level's keys, and add the leases of its puts to ``leases``."""
    for compare in plan.compares:
        _require_read(permissions, compare.key, compare.range_end)
    for op in (*plan.success, *plan.failure):
        if type(op) is PutPlan:
            _require_put(permissions, op)
            leases.add(op.lease)
        elif type(op) is RangeQuery:
            _require_read(permissions, op.key, op.end)
        elif type(op) is rpc_pb2.DeleteRangeRequest:
            _require_delete(permissions, op)


def _require_put(permissions: UserPermissions, request: PutPlan) -> None:
    if not permissions.write.covers_key(request.key):
        raise deny(request.key)
    if request.prev_kv and not permissions.read.covers_key(request.key):
        raise deny(request.key)


def _require_read(permissions: UserPermissions, key: bytes, range_end: bytes) -> None:
    if permissions.is_root:
        return
    if not permissions.read.allows(key, range_end):
        raise deny(key, range_end)


def _require_delete(
    permissions: UserPermissions, request: rpc_pb2.DeleteRangeRequest
) -> None:
    if permissions.is_root:
        return
    if not permissions.write.allows(request.key, request.range_end):
        raise deny(request.key, request.range_end)
    if request.prev_kv and not permissions.read.allows(request.key, request.range_end):
        raise deny(request.key, request.range_end)
