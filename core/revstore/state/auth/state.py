"""The replicated auth state: users, roles and whether auth is enabled, with a cache.

Rows of the keyspace "auth" (all integers big endian):

    "enabled"       -> 01                  absent: disabled
    "revision"      -> 8 bytes             absent: 1
    "role/" + name  -> authpb.Role
    "user/" + name  -> authpb.User

Invariants:

1. The cache contains only data from the rows, and can be rebuilt at any time
   (``load``). Each method that changes a row also updates the cache.
2. Cached messages are never modified. Changes go through ``put_*`` with a new message.
3. Nothing is written when the store is opened, so that members stay identical.
"""

from __future__ import annotations

from collections.abc import Iterator

from revstore import errors
from revstore.proto.auth_pb2 import Permission, Role, User
from revstore.state.auth.info import SystemRows
from revstore.state.auth.permissions import ROOT, UserPermissions
from revstore.state.mvcc.tables import AUTH

ENABLED_KEY = b"enabled"
REVISION_KEY = b"revision"
ROLE_PREFIX = b"role/"
USER_PREFIX = b"user/"

FIRST_REVISION = 1
"""Auth revision of a new store; 0 means that there is no user."""

ROW_BYTES_MAX = 32 << 20
"""Maximum size in bytes of a user or role. Each grant makes one larger, and every
backend must be able to store it."""


def prefix_end(prefix: bytes) -> bytes:
    """Return the first key after all keys with this prefix (not ending in 0xff)."""
    return prefix[:-1] + bytes([prefix[-1] + 1])


def _row(message: User | Role) -> bytes:
    """Serialize a user or role. Raises: ApiError, if it is too large."""
    row = message.SerializeToString()
    if len(row) > ROW_BYTES_MAX:
        raise errors.not_storable(
            f"a user's roles or a role's permissions take {len(row)} bytes; the limit is "
            f"{ROW_BYTES_MAX}: spread them over several roles"
        )
    return row


class AuthState:
    """Users, roles, the auth revision and whether auth is enabled."""

    def __init__(self, rows: SystemRows) -> None:
        self._rows = rows
        self.load()

    def load(self) -> None:
        """Rebuild the cache from the rows.

        Raises:
            StorageError: the rows cannot be read.
        """
        rows = self._rows
        raw = rows.system_get(AUTH, REVISION_KEY)
        self.revision = FIRST_REVISION if raw is None else int.from_bytes(raw, "big")
        self.enabled = rows.system_get(AUTH, ENABLED_KEY) is not None
        self.users: dict[str, User] = {}
        self.roles: dict[str, Role] = {}
        self._permissions: dict[str, UserPermissions] = {}
        for _key, value in rows.system_scan(AUTH, USER_PREFIX, prefix_end(USER_PREFIX)):
            user = User.FromString(value)
            self.users[user.name.decode()] = user
        for _key, value in rows.system_scan(AUTH, ROLE_PREFIX, prefix_end(ROLE_PREFIX)):
            role = Role.FromString(value)
            self.roles[role.name.decode()] = role

    def replace_rows(self, rows: SystemRows) -> None:
        """Switch to another store, for example after a snapshot was installed.

        Raises:
            StorageError: the rows cannot be read.
        """
        self._rows = rows
        self.load()

    def bump(self) -> None:
        """Increase the auth revision, which makes older tokens and checks outdated."""
        self.revision += 1
        self._rows.system_put(AUTH, REVISION_KEY, self.revision.to_bytes(8, "big"))

    def set_enabled(self, enabled: bool) -> None:
        """Enable or disable auth."""
        self.enabled = enabled
        if enabled:
            self._rows.system_put(AUTH, ENABLED_KEY, b"\x01")
        else:
            self._rows.system_delete(AUTH, ENABLED_KEY)

    def put_user(self, user: User) -> None:
        """Store a new or changed user. Raises: ApiError, if it has too many roles."""
        row = _row(user)
        name = user.name.decode()
        self.users[name] = user
        self._permissions.pop(name, None)
        self._rows.system_put(AUTH, USER_PREFIX + user.name, row)

    def delete_user(self, name: str) -> None:
        """Delete a user."""
        del self.users[name]
        self._permissions.pop(name, None)
        self._rows.system_delete(AUTH, USER_PREFIX + name.encode())

    def put_role(self, role: Role) -> None:
        """Store a new or changed role. Raises: ApiError, if it is too large."""
        row = _row(role)
        self.roles[role.name.decode()] = role
        self._permissions.clear()
        self._rows.system_put(AUTH, ROLE_PREFIX + role.name, row)

    def delete_role(self, name: str) -> None:
        """Delete a role; the caller must revoke it from its users."""
        del self.roles[name]
        self._permissions.clear()
        self._rows.system_delete(AUTH, ROLE_PREFIX + name.encode())

    def permissions(self, username: str) -> UserPermissions | None:
        """Return the permissions of a user; None if there is no such user."""
        permissions = self._permissions.get(username)
        if permissions is None:
            user = self.users.get(username)
            if user is None:
                return None
            permissions = UserPermissions(ROOT in user.roles, self._granted(user))
            self._permissions[username] = permissions
        return permissions

    def _granted(self, user: User) -> Iterator[Permission]:
        for name in user.roles:
            role = self.roles.get(name)
            if role is not None:
                yield from role.keyPermission

    def keys_of_lease(self, lease_id: int) -> list[bytes]:
        """Return the keys attached to a lease, ascending."""
        return list(self._rows.lease_keys(lease_id))

    def applied_index(self) -> int:
        """Return the index of the entry before the one that is being applied."""
        return self._rows.applied_index
