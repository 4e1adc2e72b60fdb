"""Facts about an import file as a whole, which are collected while it is read."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

_INVISIBLE = re.compile("[\xa0\u200b\u202f\u2060\ufeff]")
"""Spaces that come with text pasted from a web page."""


@dataclass
class Findings:
    """The readers fill it in."""

    unit: str = "line"
    """The meaning of a record's number."""
    is_from_get: bool = False
    """True for the output of ``get``, which has no values after --keys-only."""
    rounded_leases: int = 0
    """The number of lease IDs that look as if they had passed through a double."""
    exact_leases: int = 0
    warnings: dict[str, str] = field(default_factory=dict)

    def warn(self, predicate: str, line: int = 0) -> None:
        """Add the end of a sentence about the file, unless it was added before."""
        where = f" (first in line {line})" if line else ""
        self.warnings.setdefault(predicate, predicate + where)

    def note_invisible(self, typed: str, line: int) -> None:
        """Warn about invisible characters in text that a person may have typed."""
        if not typed.isascii() and _INVISIBLE.search(typed):
            self.warn("has a no-break or zero-width space, which is kept", line)

    @property
    def has_rounded_leases(self) -> bool:
        """One exact ID in about a thousand looks rounded, but a tool rounds all."""
        return self.rounded_leases > self.exact_leases
