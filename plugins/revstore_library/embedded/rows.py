"""Decodes stored rows, which are serialized key-value pairs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from revstore.common.kernels import Kernel
from revstore.proto import kv_pb2
from revstore_library.store.values import KeyValue, make_pair

if TYPE_CHECKING:
    from revstore_library.embedded import rows_kernel

ROWS: Kernel[rows_kernel.Code] = Kernel(__package__, "rows")


def decode_pair(row: bytes) -> KeyValue:
    """Decode a stored row.

    Kernel: ``rows_kernel.decode_pair`` (tests/system/kernels/compare_rows.py).
    """
    if (code := ROWS.code) is not None:
        pair = code.decode_pair(row)
        if not isinstance(pair, str):
            return pair
        ROWS.decline(pair)
    return make_pair(kv_pb2.KeyValue.FromString(row))


def decode_found(rows: Sequence[bytes | None]) -> list[KeyValue | None]:
    """Like ``decode_pairs``, where None stands for a missing key."""
    pairs = decode_pairs([row for row in rows if row is not None])
    if len(pairs) == len(rows):
        return list(pairs)
    found = iter(pairs)
    return [None if row is None else next(found) for row in rows]


def decode_pairs(rows: Sequence[bytes]) -> list[KeyValue]:
    """Decode stored rows; faster than calling ``decode_pair`` on each.

    Kernel: ``rows_kernel.decode_pairs`` (tests/system/kernels/compare_rows.py).
    """
    code = ROWS.code
    if code is not None and (pairs := ROWS.accept(code.decode_pairs(rows))) is not None:
        return pairs
    # Reusing one message avoids allocating an arena per row.
    pair = kv_pb2.KeyValue()
    return [make_pair(pair) for _ in map(pair.ParseFromString, rows)]
