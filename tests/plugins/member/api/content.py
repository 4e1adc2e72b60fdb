"""Gives a fake member keys and users."""

from __future__ import annotations

from revstore.proto.auth_pb2 import Permission
from tests.support.members.fake import FakeMember


def fill(member: FakeMember, count: int, size: int = 0) -> None:
    """Put ``count`` keys with zero-padded sequence numbers."""
    store = member.store
    for number in range(count):
        txn = store.begin()
        txn.put(b"key%06d" % number, bytes(size), 0)
        txn.commit()


def set_up_auth(member: FakeMember) -> tuple[dict[str, str], dict[str, str]]:
    """Enable auth; return metadata for a user with access to [a, d), and for root."""
    member.add_role("ann", (Permission.READWRITE, b"a", b"d"))
    member.add_user("ann", "pw", "ann")
    root = member.enable_auth()
    return {"token": member.log_in("ann", "pw")}, {"token": root}
