"""Helpers for applying auth entries directly."""

from __future__ import annotations

from typing import Any

from revstore.errors import ApiError
from revstore_member.state.apply.requests import PARSERS
from revstore_member.state.auth.passwords import hash_password, to_wire
from revstore_member.state.requests import Tag
from tests.support.members.fake import FakeMember


def build(tag: int, **fields: Any) -> Any:
    """Build the request message for a tag."""
    return type(PARSERS[tag](b""))(**fields)


def try_apply(member: FakeMember, tag: int, **fields: Any) -> ApiError | None:
    """Apply an entry as root; return the error, or None on success."""
    result = member.apply(tag, build(tag, **fields), member.info("root"))
    return result if isinstance(result, ApiError) else None


def apply(member: FakeMember, tag: int, **fields: Any) -> None:
    assert try_apply(member, tag, **fields) is None


def change_password(member: FakeMember, name: str) -> None:
    hashed = to_wire(hash_password("other", 4))
    apply(member, Tag.AUTH_USER_CHANGE_PASSWORD, name=name, hashedPassword=hashed)
