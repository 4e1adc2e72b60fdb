"""Decides whether records that do not say so hold text or base64.

Short words are often valid base64, so no single record decides. All records of one
``Origin`` are judged together, and where the evidence is mixed, the user must choose.
"""

from __future__ import annotations

import re
from base64 import b64decode
from dataclasses import dataclass
from enum import StrEnum

from revstore_ctl.transfer.findings import Findings
from revstore_ctl.transfer.records import Origin, Parsed

_BASE64 = re.compile(rb"[A-Za-z0-9+/]*={0,2}")
_SILENCE = "which is imported as text; --base64 chooses otherwise, or confirms that"


class Base64(StrEnum):
    """The fields that hold base64."""

    NONE = "none"
    VALUES = "values"
    ALL = "all"


@dataclass
class Evidence:
    """Counts of the records of one origin."""

    records: int = 0
    valid_keys: int = 0
    telling_keys: int = 0
    """Base64 that is padded or decodes to printable text, which words rarely do."""
    valid_values: int = 0
    telling_values: int = 0
    missing_values: int = 0

    def add(self, parsed: Parsed) -> None:
        """Count a record."""
        key, value = parsed.record.key, parsed.record.value
        self.records += 1
        self.missing_values += parsed.lacks_value
        if _is_valid(key):
            self.valid_keys += 1
            self.telling_keys += _is_telling(key)
        if _is_valid(value):
            self.valid_values += 1
            self.telling_values += self.telling_values > 0 or _is_telling(value)

    def choose(self, origin: Origin, findings: Findings) -> Base64 | None:
        """Return the encoded fields, or None if the records are ambiguous."""
        keys_fit = self.valid_keys == self.records
        values_fit = self.valid_values == self.records
        keys_tell = 2 * self.telling_keys >= self.records
        values_tell = values_fit and self.telling_values > 0
        if origin is Origin.ETCDCTL:
            if keys_fit and values_fit:
                return Base64.ALL if keys_tell or self.missing_values else None
            # Someone has decoded the records, but perhaps only the keys.
            return None if keys_tell or values_tell else Base64.NONE
        if origin is Origin.EXPORT:
            if keys_fit and keys_tell and values_fit:
                findings.warn(f"is an export of what looks like base64, {_SILENCE}")
        elif keys_tell and 2 * self.valid_values >= self.records:
            return None
        elif values_tell:
            findings.warn(f"has values that all look like base64, {_SILENCE}")
        return Base64.NONE


def _is_valid(field: bytes) -> bool:
    return len(field) % 4 == 0 and _BASE64.fullmatch(field) is not None


def _is_telling(field: bytes) -> bool:
    text = b64decode(field).decode(errors="surrogateescape")
    return field.endswith(b"=") or (text != "" and text.isprintable())
