"""A change to one role neither visits nor forgets the others."""

import sys
from random import Random

import pytest

from revstore.proto.auth_pb2 import Permission, Role
from revstore_member.state.auth import go_sort, roles
from revstore_member.state.auth.state import AuthState
from revstore_member.state.requests import Tag
from tests.plugins.member.state.auth.support import apply, try_apply
from tests.support.members.fake import FakeMember

KEYS = [b"k%d" % number for number in range(8)]


def random_permission(random):
    return Permission(
        permType=random.randrange(3),
        key=random.choice(KEYS),
        range_end=random.choice([b"", b"x", b"y", b"z"]),
    )


def grant_by_scan(granted, new):
    first = next((i for i, old in enumerate(granted) if old.key == new.key), None)
    if first is not None and granted[first].range_end == new.range_end:
        return [*granted[:first], new, *granted[first + 1 :]]
    if len(granted) + 1 < go_sort.LONG_MIN:
        return go_sort.insert_sorted(granted, new)
    return sorted([*granted, new], key=lambda permission: permission.key)


@pytest.mark.parametrize("seed", range(3))
def test_a_search_changes_a_role_as_a_scan_would(seed):
    """The order of equal keys is the same too, in short and in long roles."""
    random = Random(seed)
    role, expected, longest = Role(name=b"r"), [], 0
    for _ in range(300):
        new, old_role, old_row = (
            random_permission(random),
            role,
            role.SerializeToString(),
        )
        if random.random() < 0.9:
            role = roles.grant(role, new)
            expected = grant_by_scan(expected, new)
        else:
            role = roles.revoke(role, new.key, new.range_end)
            span = new.key, new.range_end
            expected = [p for p in expected if (p.key, p.range_end) != span]
        assert role == Role(name=b"r", keyPermission=expected)
        assert old_role.SerializeToString() == old_row
        longest = max(longest, len(expected))
    assert longest > go_sort.LONG_MIN


def access(state, names):
    found = {name: state.permissions(name) for name in names}
    return {
        name: [(has.read.covers_key(key), has.write.covers_key(key)) for key in KEYS]
        for name, has in found.items()
        if has is not None
    }


@pytest.mark.parametrize("seed", range(3))
def test_cached_access_follows_every_change(member, seed):
    """The cache always equals one that is loaded anew."""
    random, names = Random(seed), "abc"
    for _ in range(300):
        user, role = random.choice(names), random.choice(names)
        new = Permission(permType=random.randrange(3), key=random.choice(KEYS[:2]))
        additions = [
            (Tag.AUTH_USER_ADD, {"name": user, "options": {"no_password": True}}),
            (Tag.AUTH_ROLE_ADD, {"name": role}),
            (Tag.AUTH_USER_GRANT_ROLE, {"user": user, "role": role}),
            (Tag.AUTH_ROLE_GRANT_PERMISSION, {"name": role, "perm": new}),
        ]
        removals = [
            (Tag.AUTH_USER_DELETE, {"name": user}),
            (Tag.AUTH_ROLE_DELETE, {"role": role}),
            (Tag.AUTH_USER_REVOKE_ROLE, {"name": user, "role": role}),
            (Tag.AUTH_ROLE_REVOKE_PERMISSION, {"role": role, "key": new.key}),
        ]
        tag, fields = random.choice(3 * additions + removals)
        try_apply(member, tag, **fields)
        cached, stored = member.auth.state, AuthState(member.store)
        assert access(cached, names) == access(stored, names)
        for role in names:
            holders = {name for name, has in stored.users.items() if role in has.roles}
            assert cached.holders(role) == holders


def count_lines(function):
    lines = 0

    def trace(frame, event, argument):
        nonlocal lines
        lines += "auth" in frame.f_code.co_filename
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(previous)
    return lines


def lines_of_changes(size):
    with FakeMember() as member:
        member.auth.set_legacy(False)
        apply(member, Tag.AUTH_ROLE_ADD, name="large")
        for name in map(str, range(size)):
            apply(member, Tag.AUTH_USER_ADD, name=name, options={"no_password": True})
            apply(member, Tag.AUTH_ROLE_ADD, name=name)
            apply(member, Tag.AUTH_USER_GRANT_ROLE, user=name, role=name)
            perm = {"key": name.encode()}
            apply(member, Tag.AUTH_ROLE_GRANT_PERMISSION, name="large", perm=perm)

        def change():
            apply(member, Tag.AUTH_ROLE_DELETE, role="7")
            apply(
                member, Tag.AUTH_ROLE_GRANT_PERMISSION, name="large", perm={"key": b"z"}
            )
            apply(member, Tag.AUTH_ROLE_REVOKE_PERMISSION, role="large", key=b"7")

        return count_lines(change)


def test_the_work_of_a_change_does_not_grow():
    """A deletion, a grant and a revocation run the same lines among more roles."""
    assert lines_of_changes(200) == lines_of_changes(60)
