"""Encodes watch events; see ``encode.event_fields``. Rows are copied, never parsed."""

from libc.stdint cimport uint64_t

from revstore.common.spans cimport (
    Span, Writer, blank, field_size, finish, is_missing, number_size, put_field,
    put_number, put_span, span_of,
)
from revstore.proto.field_tags cimport KV_MOD

cdef enum:  # The tags of WatchResponse and mvccpb.Event.
    WATCH_EVENTS = 0x5A
    EVENT_TYPE = 0x08
    EVENT_KV = 0x12
    EVENT_PREV_KV = 0x1A

cdef enum:
    TYPE_DELETE = 1


def event_fields(list events, list previous):
    """Python: ``encode.event_fields``."""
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
        pair_size += number_size(revision)
        size += number_size(TYPE_DELETE)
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
