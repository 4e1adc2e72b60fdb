"""Decodes stored rows, which are serialized key-value pairs."""

from __future__ import annotations

from collections.abc import Sequence

from revstore.proto import kv_pb2
from revstore_library.values import KeyValue

_parse = kv_pb2.KeyValue.FromString


def decode_pair(key: bytes, row: bytes) -> KeyValue:
    """Decode a key's stored row.

    This runs on every read, so it avoids the slower ``make_pair``.
    """
    pair = _parse(row)
    return KeyValue(
        key,
        pair.value,
        pair.create_revision,
        pair.mod_revision,
        pair.version,
        pair.lease,
    )


def decode_found(rows: Sequence[bytes | None]) -> list[KeyValue | None]:
    """Like ``decode_pairs``, where None stands for a missing key."""
    pairs = decode_pairs([row for row in rows if row is not None])
    if len(pairs) == len(rows):
        return list(pairs)
    found = iter(pairs)
    return [None if row is None else next(found) for row in rows]


def decode_pairs(rows: Sequence[bytes]) -> list[KeyValue]:
    """Decode stored rows; faster than calling ``decode_pair`` on each."""
    # Reusing one message avoids allocating an arena per row.
    pair = kv_pb2.KeyValue()
    return [
        KeyValue(
            pair.key,
            pair.value,
            pair.create_revision,
            pair.mod_revision,
            pair.version,
            pair.lease,
        )
        for _ in map(pair.ParseFromString, rows)
    ]
