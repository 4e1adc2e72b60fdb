"""The records of exports and imports, and the fields that they have in every format."""

from __future__ import annotations

import base64
import re
from contextlib import suppress
from enum import IntEnum
from typing import Any, NamedTuple

from revstore.client.raw import INT64_MAX
from revstore.interfaces.plugin_tools import did_you_mean
from revstore.proto.kv_pb2 import KeyValue

REVISION_FIELDS = ("create_revision", "mod_revision", "version")
"""Exported for information. An import gets new revisions."""
FIELDS = {
    "key", "key_base64", "value", "value_base64", "lease", "ttl", *REVISION_FIELDS,
}  # fmt: skip
TTL_MAX_S = 9_000_000_000
"""etcd's limit."""
RECORD_CHARACTERS_MAX = 344 << 20
"""Holds the largest request, 255 MiB, in base64. Escapes come on top."""
ESCAPED_CHARACTERS_MAX = 6 * (256 << 20)
"""JSON writes a control character as six characters."""
PARTS_MAX = 100_000
"""The cells of a row, or the items of a record; each takes up to 100 bytes of memory."""
TOO_LARGE = "the record is too large for any store, or has no end"
EXAMPLE = 'each record must be an object such as {"key": "a", "value": "1"}'

Exportable = tuple[KeyValue, int | None]
"""A pair, and its ``Record.ttl_s``."""


class Origin(IntEnum):
    """The writer of a record, as far as its form tells. See ``base64_choice``."""

    KNOWN = 0
    """A format that never has base64 in ``key`` or ``value``."""
    EXPORT = 1
    ETCDCTL = 2
    CONSUL = 3
    OTHER = 4


class Record(NamedTuple):
    """A key to import."""

    number: int
    """Its line or row, starting at 1."""
    key: bytes
    value: bytes
    lease: int = 0
    ttl_s: int | None = None
    """The TTL that the lease was granted with; 0 if it had ended, None if unknown."""


class Parsed(NamedTuple):
    """A record as a file has it."""

    record: Record
    origin: Origin
    lacks_value: bool = False
    """etcdctl omits empty values. Elsewhere, a missing value is a mistake."""
    has_key_base64: bool = False
    """True if the key came from ``key_base64``, and so has been decoded."""
    has_value_base64: bool = False


def export_fields(pair: KeyValue, ttl_s: int | None) -> dict[str, Any]:
    """Return the fields of a pair's JSON object. Imports rely on their order."""
    fields: dict[str, Any] = {}
    for name, raw in (("key", pair.key), ("value", pair.value)):
        try:
            fields[name] = raw.decode()
        except UnicodeDecodeError:
            fields[f"{name}_base64"] = base64.b64encode(raw).decode()
    for name in REVISION_FIELDS:
        fields[name] = getattr(pair, name)
    if pair.lease:
        fields["lease"] = f"{pair.lease:x}"
    if ttl_s is not None:
        fields["ttl"] = ttl_s
    return fields


def parse_fields(number: int, fields: dict[str, Any], origin: Origin) -> Parsed:
    """Validate a record's fields. Raises: ValueError."""
    if unknown := fields.keys() - FIELDS:
        raise unknown_field(min(unknown))
    key, value = _bytes_field(fields, "key"), _bytes_field(fields, "value")
    if not key:
        raise ValueError(f"the key is {'missing' if key is None else 'empty'}")
    if len(key) + len(value or b"") > RECORD_CHARACTERS_MAX:
        raise ValueError(TOO_LARGE)
    lease, ttl_s = _lease(fields.get("lease")), _ttl(fields.get("ttl"))
    if ttl_s and not lease:
        raise ValueError('a ttl needs a lease; any ID will do, such as "1"')
    if value is None and origin in (Origin.KNOWN, Origin.CONSUL):
        raise ValueError("the value is missing")
    return Parsed(
        Record(number, key, value or b"", lease, ttl_s),
        origin,
        value is None,
        fields.get("key_base64") is not None,
        fields.get("value_base64") is not None,
    )


def escapes_in(text: str) -> int:
    """Return an upper bound of the characters that escapes add, in JSON or CSV."""
    return 5 * text.count("\\") + text.count('""')


def characters_max(escapes: int) -> int:
    """Return the limit of a record's text, given the result of ``escapes_in``."""
    return min(RECORD_CHARACTERS_MAX + escapes, ESCAPED_CHARACTERS_MAX)


def unknown_field(name: str) -> ValueError:
    """Return the error for a field or column that records do not have."""
    advice = (
        did_you_mean(name[:80], FIELDS) or "; the fields are key, value, lease and ttl"
    )
    return ValueError(f"unknown field {name[:80]!r}{advice}")


def decode_base64(encoded: object, name: str) -> bytes:
    """Decode the field ``name``. Raises: ValueError."""
    with suppress(ValueError):
        if isinstance(encoded, str | bytes):
            return base64.b64decode(encoded, validate=True)
    raise ValueError(f"{name} is not valid base64")


def _bytes_field(fields: dict[str, Any], name: str) -> bytes | None:
    content, encoded = fields.get(name), fields.get(f"{name}_base64")
    if encoded is not None:
        raw = decode_base64(encoded, f"{name}_base64")
        # ``get -w json`` prints both. If they differ, someone has edited one of them.
        if content is not None and content != raw.decode(errors="backslashreplace"):
            raise ValueError(f"{name} and {name}_base64 differ; remove one of them")
        return raw
    if content is None or isinstance(content, bytes):
        return content
    if not isinstance(content, str):
        raise ValueError(f"the {name} must be a string; put it in quotes")
    try:
        return content.encode()
    except UnicodeEncodeError:
        raise ValueError(
            f"the {name} is not valid Unicode; use {name}_base64"
        ) from None


def _lease(field: object) -> int:
    """Accept hexadecimal text, as ``ctl`` prints it, or an integer."""
    with suppress(ValueError):
        lease = int(field or "0", 16) if isinstance(field, str | None) else field
        if type(lease) is int and -INT64_MAX - 1 <= lease <= INT64_MAX:
            return lease
    raise ValueError("the lease must be a hexadecimal ID in quotes")


def _ttl(field: object) -> int | None:
    if field is None or field != field:  # pandas writes NaN for a missing number.
        return None
    # pandas writes 60.0, but a spreadsheet's 9.000 may be nine thousand.
    match = re.fullmatch(r" *([0-9]{1,10})(\.0)? *", str(field))
    if match and int(match[1]) <= TTL_MAX_S:
        return int(match[1])
    raise ValueError("the ttl must be a whole number of seconds")
