"""A write-through cache of the replicated auth state (layout: docs/design/auth.md).

Cached messages are immutable: to change one, pass a copy to ``put_*``. Opening a store
writes nothing, so members stay identical.
"""

from __future__ import annotations

from collections.abc import Set

from revstore import errors
from revstore.proto.auth_pb2 import Role, User
from revstore_member.state.auth.permissions import ROOT, UserPermissions
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import AUTH

ENABLED_KEY = b"enabled"
REVISION_KEY = b"revision"
ETCD_RULES_KEY = b"etcd-rules"
ROLE_PREFIX = b"role/"
USER_PREFIX = b"user/"

FIRST_REVISION = 1
"""A new store's auth revision; 0 is reserved for anonymous requests."""

ROW_BYTES_MAX = 32 << 20
"""Size limit for a user or role, so that it fits in every backend."""


def _serialize(message: User | Role) -> bytes:
    row = message.SerializeToString()
    if len(row) > ROW_BYTES_MAX:
        raise errors.not_storable(
            f"the user or role would be {len(row)} bytes, but the limit is "
            f"{ROW_BYTES_MAX}; spread the permissions over several roles"
        )
    return row


class AuthState:
    """Users, roles, the auth revision and whether auth is enabled."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.revision, self.enabled = FIRST_REVISION, False
        self.is_legacy = True
        """True while entries follow the legacy rules; see ``apply.rules``. An empty store
        starts with them, because it may be about to replay a log that follows them."""
        self.users: dict[str, User] = {}
        self.roles: dict[str, Role] = {}
        self._permissions: dict[str, UserPermissions] = {}
        self._holders: dict[str, set[str]] = {}
        """The names of the users who have each role."""
        for key, value in store.system.scan(AUTH):
            if key == REVISION_KEY:
                self.revision = int.from_bytes(value, "big")
            elif key == ENABLED_KEY:
                self.enabled = True
            elif key == ETCD_RULES_KEY:
                self.is_legacy = False
            elif key.startswith(USER_PREFIX):
                self._cache_user(User.FromString(value))
            elif key.startswith(ROLE_PREFIX):
                role = Role.FromString(value)
                self.roles[role.name.decode()] = role

    def bump(self) -> None:
        """Increment the auth revision, making existing identities stale."""
        self.revision += 1
        self.store.system.put(AUTH, REVISION_KEY, self.revision.to_bytes(8, "big"))

    def set_enabled(self, enabled: bool) -> None:
        self.enabled = enabled
        # Streams compare these objects, and must check what they did unchecked.
        self._permissions.clear()
        if enabled:
            self.store.system.put(AUTH, ENABLED_KEY, b"\x01")
        else:
            self.store.system.delete(AUTH, ENABLED_KEY)

    def set_legacy(self, is_legacy: bool) -> None:
        self.is_legacy = is_legacy
        self._permissions.clear()
        if is_legacy:
            self.store.system.delete(AUTH, ETCD_RULES_KEY)
        else:
            self.store.system.put(AUTH, ETCD_RULES_KEY, b"\x01")

    def put_user(self, user: User) -> None:
        """Add or replace a user. Raises ApiError if it is too large."""
        row = _serialize(user)
        self._cache_user(user)
        self.store.system.put(AUTH, USER_PREFIX + user.name, row)

    def delete_user(self, name: str) -> None:
        self._uncache_user(name)
        self.store.system.delete(AUTH, USER_PREFIX + name.encode())

    def _cache_user(self, user: User) -> None:
        name = user.name.decode()
        if name in self.users:
            self._uncache_user(name)
        self.users[name] = user
        for role in user.roles:
            self._holders.setdefault(role, set()).add(name)

    def _uncache_user(self, name: str) -> None:
        self._permissions.pop(name, None)
        for role in set(self.users.pop(name).roles):
            self._holders[role].remove(name)
            if not self._holders[role]:
                del self._holders[role]

    def put_role(self, role: Role) -> None:
        """Add or replace a role. Raises ApiError if it is too large."""
        row = _serialize(role)
        name = role.name.decode()
        self.roles[name] = role
        self._forget_permissions(name)
        self.store.system.put(AUTH, ROLE_PREFIX + role.name, row)

    def delete_role(self, name: str) -> None:
        """Delete a role; the caller must revoke it from its users."""
        del self.roles[name]
        self._forget_permissions(name)
        self.store.system.delete(AUTH, ROLE_PREFIX + name.encode())

    def holders(self, role: str) -> Set[str]:
        """Return the names of the users who have a role."""
        return self._holders.get(role, frozenset())

    def _forget_permissions(self, role: str) -> None:
        for name in self._permissions.keys() & self.holders(role):
            del self._permissions[name]

    def permissions(self, username: str) -> UserPermissions | None:
        """Return a user's permissions, or None if there is no such user."""
        permissions = self._permissions.get(username)
        if permissions is None:
            user = self.users.get(username)
            if user is None:
                return None
            roles = [self.roles[name] for name in user.roles if name in self.roles]
            granted = [perm for role in roles for perm in role.keyPermission]
            permissions = UserPermissions(
                ROOT in user.roles, granted, is_legacy=self.is_legacy
            )
            self._permissions[username] = permissions
        return permissions
