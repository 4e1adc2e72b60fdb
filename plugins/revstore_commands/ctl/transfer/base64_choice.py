"""Decides whether records that do not say so hold text or base64.

Short words are often valid base64, so no single record decides. All records of one
``Origin`` are judged together, and where the evidence is mixed, the user must choose.
"""

from __future__ import annotations

import re
from base64 import b64decode
from dataclasses import dataclass, field
from enum import StrEnum

from revstore_commands.ctl.transfer.findings import Findings
from revstore_commands.ctl.transfer.records import Origin, Parsed

_BASE64 = re.compile(rb"[A-Za-z0-9+/]*={0,2}")
_WORD = re.compile(rb"[A-Z]?[a-z]+|[A-Z]+|[0-9]+")
_PLAIN = re.compile(rb"[A-Z]?(?:/?[a-z0-9]++)*+/?")
"""Words, numbers and paths, which lack the mixed case of base64."""
_LONG_BYTES = 64
_SILENCE = "--base64 chooses otherwise, or confirms that"


class Base64(StrEnum):
    """The fields that hold base64."""

    NONE = "none"
    KEYS = "keys"
    VALUES = "values"
    ALL = "all"


@dataclass
class Column:
    """Counts of the keys, or of the values, that are not empty."""

    total: int = 0
    valid: int = 0
    plain: int = 0
    """Valid base64 that reads as text, and does not decode to text."""
    telling: int = 0
    """Valid base64 that is hardly anything else."""

    def add(self, content: bytes) -> None:
        """Count a key or a value."""
        if not content:
            return
        self.total += 1
        if len(content) % 4 or not _BASE64.fullmatch(content):
            return
        self.valid += 1
        is_plain = _PLAIN.fullmatch(content) is not None
        if content.endswith(b"=") or (len(content) >= _LONG_BYTES and not is_plain):
            self.telling += 1
        elif _is_text(b64decode(content)):
            self.telling += not _WORD.fullmatch(content)  # "User" decodes to text.
        else:
            self.plain += is_plain

    @property
    def fits(self) -> bool:
        """All are valid base64."""
        return self.valid == self.total

    @property
    def is_plain(self) -> bool:
        """Most are words, numbers or paths."""
        return 2 * self.plain > self.total

    @property
    def is_telling(self) -> bool:
        """At least half are hardly anything but base64."""
        return 2 * self.telling >= self.total > 0


@dataclass
class Evidence:
    """Counts of the records of one origin."""

    keys: Column = field(default_factory=Column)
    values: Column = field(default_factory=Column)

    def add(self, parsed: Parsed) -> None:
        """Count a record."""
        if not parsed.has_key_base64:
            self.keys.add(parsed.record.key)
        if not parsed.has_value_base64:
            self.values.add(parsed.record.value)

    def choose(self, origin: Origin, findings: Findings) -> Base64 | None:
        """Return the encoded fields, or None if the records are ambiguous."""
        keys, values = self.keys, self.values
        if origin is Origin.CONSUL:
            return Base64.VALUES if _confirm(findings, values) else None
        looks_encoded = keys.is_telling or (values.fits and values.valid > values.plain)
        if origin is Origin.ETCDCTL:
            if keys.fits and values.fits:
                is_encoded = keys.telling + values.telling > 0
                is_encoded = is_encoded and _confirm(findings, keys, values)
                return Base64.ALL if is_encoded else None
            # Someone has decoded the records, but perhaps only one field.
            if keys.is_telling or (values.fits and values.telling):
                return None
            looks_encoded = (
                keys.fits and keys.valid > keys.plain
            ) or values.valid == values.total > 0
        elif origin is Origin.EXPORT:
            looks_encoded = keys.fits and keys.is_telling and values.fits
        elif keys.is_telling and 2 * (values.valid - values.plain) >= values.total:
            return None
        if looks_encoded:
            findings.warn(
                "has keys or values that look like base64, which are imported as text; "
                f"{_SILENCE}"
            )
        return Base64.NONE


def _confirm(findings: Findings, *columns: Column) -> bool:
    """Return False if columns that were written in base64 seem to have been decoded."""
    if any(column.is_plain or not column.fits for column in columns):
        return False
    if any(column.total and not column.telling for column in columns):
        findings.warn(
            f"has keys or values that may be text, but are decoded as base64; {_SILENCE}"
        )
    return True


def _is_text(raw: bytes) -> bool:
    return raw.translate(None, b"\t\r\n").decode(errors="surrogateescape").isprintable()
