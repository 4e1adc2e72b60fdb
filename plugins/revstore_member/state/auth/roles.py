"""Changes to a role's permissions, which are sorted by key.

Each change returns a new role. It visits only the permissions with one key, because a
role may have thousands.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from operator import attrgetter

from revstore.proto.auth_pb2 import Permission, Role
from revstore_member.state.auth import go_sort

_get_key = attrgetter("key")
_get_range = attrgetter("key", "range_end")


def find(role: Role, key: bytes, range_end: bytes) -> list[int]:
    """Return the positions of the permissions for exactly this range."""
    granted = role.keyPermission
    first = bisect_left(granted, key, key=_get_key)
    end = bisect_right(granted, key, lo=first, key=_get_key)
    return [i for i in range(first, end) if granted[i].range_end == range_end]


def grant(role: Role, new: Permission) -> Role:
    """Return the role after a grant.

    As in etcd, only the first permission with the same key can be replaced. If that one
    has another end, the role may get two permissions for a range, and both count.
    """
    role = _copy(role)
    granted = role.keyPermission
    first = bisect_left(granted, new.key, key=_get_key)
    if first < len(granted) and _get_range(granted[first]) == _get_range(new):
        granted[first].CopyFrom(new)
    elif len(granted) + 1 < go_sort.LONG_MIN:
        return Role(name=role.name, keyPermission=go_sort.insert_sorted(granted, new))
    else:
        granted.insert(bisect_right(granted, new.key, key=_get_key), new)
    return role


def grant_legacy(role: Role, new: Permission) -> Role:
    """Like ``grant``, but always replace the permissions for the same range."""
    kept = revoke(role, new.key, new.range_end).keyPermission
    return Role(name=role.name, keyPermission=sorted([*kept, new], key=_get_range))


def revoke(role: Role, key: bytes, range_end: bytes) -> Role:
    """Return the role without the permissions for exactly this range."""
    role = _copy(role)
    for position in reversed(find(role, key, range_end)):
        del role.keyPermission[position]
    return role


def _copy(role: Role) -> Role:
    copy = Role()
    copy.CopyFrom(role)
    return copy
