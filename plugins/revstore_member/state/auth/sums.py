"""Checksums of users and roles that do not depend on how they are encoded.

etcd stores permissions in another order, may repeat them, and omits empty options.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple
from zlib import crc32

from msgspec.msgpack import encode

from revstore.common.steps import Steps
from revstore.proto.auth_pb2 import Role, User
from revstore_member.state.auth.state import AuthState

STEP_ITEMS = 256


class AuthSums(NamedTuple):
    users: int
    passwords: int
    roles: int


class AuthSummer:
    """Computes the sums, and reuses them until a user or a role changes."""

    def __init__(self) -> None:
        self._messages: list[User | Role] = []
        self._sums = AuthSums(0, 0, 0)

    def begin(self, state: AuthState) -> Steps[AuthSums]:
        """Sum the current users and roles; they may change between the steps."""
        return self._sum(list(state.users.values()), list(state.roles.values()))

    def _sum(self, users: list[User], roles: list[Role]) -> Steps[AuthSums]:
        messages: list[User | Role] = [*users, *roles]
        # Unchanged messages are the same objects, so this comparison is fast.
        if messages != self._messages:
            user_sum = yield from _sum_set(
                (user.name, user.options.no_password, sorted(set(user.roles)))
                for user in users
            )
            password_sum = yield from _sum_set(
                (user.name, user.password) for user in users
            )
            name_sum = yield from _sum_set(role.name for role in roles)
            permission_sum = yield from _sum_set(
                (role.name, permission.permType, permission.key, permission.range_end)
                for role in roles
                for permission in role.keyPermission
            )
            self._sums = AuthSums(user_sum, password_sum, name_sum + permission_sum)
            self._messages = messages
        return self._sums


def _sum_set(items: Iterable[object]) -> Steps[int]:
    """Return a checksum that ignores order and repetition."""
    checksums: set[int] = set()
    for count, item in enumerate(items, start=1):
        checksums.add(crc32(encode(item)))
        if count % STEP_ITEMS == 0:
            yield
    return sum(checksums)
