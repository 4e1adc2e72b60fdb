"""A member's report on its quotas for prefixes.

It travels as JSON inside a ``google.protobuf.BytesValue``. The receiver ignores unknown
fields, so a new field needs a default.
"""

from __future__ import annotations

import msgspec

QUOTAS_PATH = "/revstore.Quotas/Report"


class PrefixUsage(msgspec.Struct, frozen=True):
    """The keys under a prefix, and their bytes with those of their values."""

    prefix: bytes
    keys: int
    size_bytes: int


class ReportedMember(msgspec.Struct, frozen=True):
    """A member and its advertised client URLs. The name is escaped for display."""

    id: str
    name: str
    client_urls: tuple[str, ...]


class QuotaReport(msgspec.Struct, frozen=True, kw_only=True):
    """Confirms that a member enforces the quotas."""

    member_id: str = ""
    members: list[ReportedMember] = []
    prefixes: list[PrefixUsage] = []
    """Those that it is still counting are left out."""
    compacts_when_full: bool = False
    """True if all members discard history rather than refuse writes."""
