"""Encodes watch events; see ``encode.event_fields``. Rows are copied, never parsed."""

from libc.stdint cimport uint64_t

from revstore.common.spans cimport (
    Span,
    Writer,
    blank,
    field_size,
    finish,
    is_missing,
    put_field,
    put_number,
    put_span,
    span_of,
    varint_size,
)

cdef enum:
    # Protobuf tags: the field's number, and 2 if it has a length.
    WATCH_EVENTS = 11 << 3 | 2
    EVENT_TYPE = 1 << 3
    EVENT_KV = 2 << 3 | 2
    EVENT_PREV_KV = 3 << 3 | 2
    KV_MOD = 3 << 3

    TYPE_DELETE = 1
    TAG_BYTES = 1


def event_fields(list events, list previous):
    return [
        event_field(event.kv, previous[position], event.deleted, event.revision)
        for position, event in enumerate(events)
    ]


cdef bytes event_field(bytes row, bytes previous_row, bint deleted, uint64_t revision):
    cdef Span pair = span_of(row)
    cdef Span previous = span_of(previous_row)
    cdef size_t pair_size = pair.size
    cdef size_t size = 0
    cdef Writer writer
    if deleted:
        # A tombstone is stored without its revision.
        pair_size += TAG_BYTES + varint_size(revision)
        size += TAG_BYTES + varint_size(TYPE_DELETE)
    size += field_size(pair_size)
    if not is_missing(previous):
        size += field_size(previous.size)

    field = blank(field_size(size), &writer)
    put_number(&writer, WATCH_EVENTS, size)
    if deleted:
        put_number(&writer, EVENT_TYPE, TYPE_DELETE)
    put_number(&writer, EVENT_KV, pair_size)
    put_span(&writer, pair)
    if deleted:
        put_number(&writer, KV_MOD, revision)
    if not is_missing(previous):
        put_field(&writer, EVENT_PREV_KV, previous)
    finish(&writer)
    return field
