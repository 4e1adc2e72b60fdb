"""Decoding of stored rows, which are serialized key-value pairs."""

from __future__ import annotations

from collections.abc import Sequence

from revstore.library.values import KeyValue
from revstore.proto import kv_pb2

_parse = kv_pb2.KeyValue.FromString


def decode_pair(key: bytes, row: bytes) -> KeyValue:
    """Decode the stored row of a key.

    ``make_pair`` is slower, and this runs for every read.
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


def decode_pairs(rows: Sequence[bytes]) -> list[KeyValue]:
    """Decode stored rows; faster than ``decode_pair`` for each."""
    # Parsing into one message saves allocating an arena for each row.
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
