"""Encodes the entries of Raft messages, and decodes routine messages; see ``codec``."""

from revstore.common.spans cimport *

from revstore.interfaces.consensus import Message
from revstore.types import Entry, EntryType

cdef enum:
    TYPE = 0x08
    TO = 0x10
    FROM = 0x18
    TERM = 0x20
    LOG_TERM = 0x28
    INDEX = 0x30
    ENTRIES = 0x3A
    COMMIT = 0x40
    REJECT = 0x50
    REJECT_HINT = 0x58
    CONTEXT = 0x62
    VOTE = 0x68
    ENTRY_TYPE = 0x08
    ENTRY_TERM = 0x10
    ENTRY_INDEX = 0x18
    ENTRY_DATA = 0x22

cdef tuple ENTRY_TYPES = tuple(EntryType)


def encode_entries(entries):
    """See ``codec.encode_entries``; returns None if an entry's data is not bytes."""
    cdef tuple batch = tuple(entries)
    cdef size_t size = 0
    cdef Writer writer
    cdef bytes data
    for entry in batch:
        if type(entry.data) is not bytes:
            return None
        size += field_size(entry_size(entry))
    output = blank(size, &writer)
    for entry in batch:
        put_number(&writer, ENTRIES, entry_size(entry))
        put_number(&writer, ENTRY_TYPE, entry.type)
        put_number(&writer, ENTRY_TERM, entry.term)
        put_number(&writer, ENTRY_INDEX, entry.index)
        data = entry.data
        if data:
            put_field(&writer, ENTRY_DATA, span_of(data))
    finish(&writer)
    return output


def decode_message(payload, dict kinds not None):
    """Return a message of one of these kinds, or None for an unusual encoding.

    A message with a snapshot or with responses is unusual too.
    """
    cdef uint64_t kind, to, sender, term, log_term, index, commit, reject, hint, vote
    cdef Span data, field, context
    cdef list entries = []
    if type(payload) is not bytes:
        return None
    data = span_of(payload)
    take_number(&data, TYPE, &kind)
    take_number(&data, TO, &to)
    take_number(&data, FROM, &sender)
    take_number(&data, TERM, &term)
    take_number(&data, LOG_TERM, &log_term)
    take_number(&data, INDEX, &index)
    while take_field(&data, ENTRIES, &field):
        entry = decode_entry(field)
        if entry is None:
            return None
        entries.append(entry)
    take_number(&data, COMMIT, &commit)
    take_number(&data, REJECT, &reject)
    take_number(&data, REJECT_HINT, &hint)
    take_field(&data, CONTEXT, &context)
    take_number(&data, VOTE, &vote)
    if data.size or reject > 1 or kind not in kinds:
        return None
    return Message(
        kinds[kind], to, sender, term, log_term, index, tuple(entries), commit, vote,
        None, reject == 1, hint, bytes_of(context),
    )


cdef size_t entry_size(entry) except 0:
    cdef size_t data_bytes = len(entry.data)
    cdef size_t size = varint_size(entry.type) + varint_size(entry.term) + varint_size(entry.index)
    return 3 + size + (field_size(data_bytes) if data_bytes else 0)


cdef object decode_entry(Span data):
    cdef uint64_t kind, term, index
    cdef Span payload
    take_number(&data, ENTRY_TYPE, &kind)
    take_number(&data, ENTRY_TERM, &term)
    take_number(&data, ENTRY_INDEX, &index)
    take_field(&data, ENTRY_DATA, &payload)
    if data.size or kind >= <uint64_t>len(ENTRY_TYPES):
        return None
    return Entry(term, index, bytes_of(payload), ENTRY_TYPES[kind])
