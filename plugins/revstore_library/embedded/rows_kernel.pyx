"""Decodes stored rows without a protobuf message; see ``rows``."""

from libc.stdint cimport int64_t, uint64_t

from revstore.common.spans cimport Span, bytes_of, span_of, take_field, take_number
from revstore.proto.field_tags cimport (
    KV_CREATE, KV_KEY, KV_LEASE, KV_MOD, KV_VALUE, KV_VERSION,
)

cdef object KeyValue
from revstore_library.store.values import KeyValue


def decode_pairs(rows):
    """Python: ``rows.decode_pairs``."""
    cdef list pairs = []
    for row in rows:
        pair = decode_pair(row)
        if type(pair) is str:
            return pair
        pairs.append(pair)
    return pairs


cpdef decode_pair(row):
    """Python: ``rows.decode_pair``."""
    if type(row) is not bytes:
        return "row"
    cdef Span unread = span_of(<bytes>row)
    cdef Span key, value
    cdef uint64_t created, modified, version, lease
    take_field(&unread, KV_KEY, &key)
    take_number(&unread, KV_CREATE, &created)
    take_number(&unread, KV_MOD, &modified)
    take_number(&unread, KV_VERSION, &version)
    take_field(&unread, KV_VALUE, &value)
    take_number(&unread, KV_LEASE, &lease)
    if unread.size:
        return "row"
    return KeyValue(
        bytes_of(key),
        bytes_of(value),
        <int64_t>created,
        <int64_t>modified,
        <int64_t>version,
        <int64_t>lease,
    )
