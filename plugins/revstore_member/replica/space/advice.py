"""Chooses the remedies that a warning about space names."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

HISTORY_SHARE_MIN = 0.1
"""With less history than this, compacting alone is no remedy."""


class Situation(NamedTuple):
    is_embedded: bool
    limit: str
    history_share: float
    revision: int
    has_retention: bool
    compacts_when_full: bool
    objectors: Sequence[str]
    """The members that keep this one's ``--when-full=compact`` from taking effect."""


class _Words(NamedTuple):
    compact: str
    when_full: str
    retention: str
    quota: str


_SERVER = _Words(
    compact="run 'revstore ctl compaction {revision}'",
    when_full="start every member with --when-full=compact",
    retention="--auto-compaction-retention",
    quota="--quota-backend-bytes",
)
_EMBEDDED = _Words(
    compact="call compact()",
    when_full='open it with when_full="compact"',
    retention="auto_compaction_retention",
    quota="quota_bytes",
)


def advise(found: Situation) -> str:
    """Return the remedies, in a server's flags or in the keywords of ``open``."""
    words = _EMBEDDED if found.is_embedded else _SERVER
    compact = words.compact.format(revision=found.revision)
    enlarge = f"raise {words.quota}" if found.limit == "quota" else "free up the disk"
    if found.compacts_when_full and not found.objectors:
        return f"history makes way by itself, so delete keys, or {enlarge}"
    if found.history_share < HISTORY_SHARE_MIN:
        return f"delete keys and then compact, or {enlarge}"
    when_full = words.when_full
    if found.objectors:
        when_full += f" (it is missing on {', '.join(map(repr, found.objectors))})"
    verb = "lower" if found.has_retention else "set"
    return f"{compact}, {when_full}, {verb} {words.retention}, or {enlarge}"
