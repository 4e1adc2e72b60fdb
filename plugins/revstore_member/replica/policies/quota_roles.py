"""Quotas for prefixes, and the names of the roles that store them.

A quota is an empty role such as ``revstore-quota/bytes=1000000//app/``, for the prefix
``/app/``. To every release and to etcd, that is a role like any other, so all members
apply and hash the same. It is replicated and backed up, and only root can change it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

BYTES = "bytes"
KEYS = "keys"
QUOTA_MAX = 10**18 - 1

_ROLE = re.compile(r"revstore-quota/(bytes|keys)=(0|[1-9][0-9]{0,17})/(.+)", re.DOTALL)

QuotasByPrefix = dict[bytes, dict[str, int]]
"""For each prefix, the amount of each kind that is limited."""


class QuotaRole(NamedTuple):
    """One quota on one prefix."""

    prefix: bytes
    kind: str
    amount: int
    role: str

    @classmethod
    def of(cls, prefix: bytes, kind: str, amount: int) -> QuotaRole:
        # A role's name is text, and a prefix may have any bytes.
        role = f"revstore-quota/{kind}={amount}/{quote_from_bytes(prefix)}"
        return cls(prefix, kind, amount, role)


def quota_roles(roles: Iterable[str]) -> list[QuotaRole]:
    """Return the quotas among some roles."""
    matches = filter(None, map(_ROLE.fullmatch, roles))
    return [QuotaRole(unquote_to_bytes(m[3]), m[1], int(m[2]), m[0]) for m in matches]


def effective_quotas(roles: Iterable[str]) -> QuotasByPrefix:
    """Return the quotas in force. While one replaces another, the lower one holds."""
    quotas: QuotasByPrefix = {}
    for prefix, kind, amount, _ in sorted(quota_roles(roles)):
        quotas.setdefault(prefix, {}).setdefault(kind, amount)
    return quotas
