"""Limits, and the names of the roles that store them.

A limit is an empty role such as ``revstore-limit/requests=100/alice``. To every release
and to etcd, that is a role like any other, so all members apply and hash the same. It
is replicated and backed up, only root can change it, and no key or revision is used.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

LIMIT_MAX = 999_999_999
REQUESTS = "requests"
WATCHERS = "watchers"
DEFAULT_WATCHERS = 10_000
"""For a name with only a limit on requests, which merely slows down a leak."""
STREAMS = "streams"
"""Idle streams have a fixed limit, which comes with any other."""

_ROLE = re.compile(
    r"revstore-limit/(requests|watchers)=(0|[1-9][0-9]{0,8})/(.+)", re.DOTALL
)

LimitsByName = dict[str, dict[str, int]]
"""For each user or certificate name, the amount of each kind that is limited."""


class LimitRole(NamedTuple):
    """One limit on one user or certificate name."""

    name: str
    kind: str
    amount: int

    @property
    def role(self) -> str:
        return f"revstore-limit/{self.kind}={self.amount}/{self.name}"


def limit_roles(roles: Iterable[str]) -> list[LimitRole]:
    """Return the limits among some roles."""
    matches = filter(None, map(_ROLE.fullmatch, roles))
    return [LimitRole(match[3], match[1], int(match[2])) for match in matches]


def effective_limits(roles: Iterable[str]) -> LimitsByName:
    """Return the limits in force. While one replaces another, the lower one holds."""
    limits: LimitsByName = {}
    for name, kind, amount in sorted(limit_roles(roles)):
        limits.setdefault(name, {}).setdefault(kind, amount)
    return limits
