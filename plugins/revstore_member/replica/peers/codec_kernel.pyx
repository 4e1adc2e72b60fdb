"""Encodes and decodes routine Raft messages; see ``codec``."""

from libc.stdint cimport uint64_t

from revstore.common.spans cimport (
    Span, Writer, blank, bytes_of, field_size, finish, number_size, put_field,
    put_number, put_span, span_of, take_field, take_number,
)
from revstore.proto.field_tags cimport ENTRY_DATA, ENTRY_INDEX, ENTRY_TERM, ENTRY_TYPE

from revstore.interfaces.consensus import Message
from revstore.types import Entry, EntryType

cdef enum:  # The tags of raftpb.Message.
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

cdef tuple ENTRY_TYPES = tuple(EntryType)


def encode_message(message, bytes entries not None):
    """Encode a message around its entries, which are already encoded.

    Python: ``codec.MessageEncoder.encode``.
    """
    context = message.context
    if message.snapshot is not None or message.responses or type(context) is not bytes:
        return "unusual"
    cdef uint64_t kind, to, sender, term, log_term, index, commit, hint, vote
    cdef bint reject = message.reject
    try:
        kind = message.type
        to = message.to
        sender = message.sender
        term = message.term
        log_term = message.log_term
        index = message.index
        commit = message.commit
        hint = message.reject_hint
        vote = message.vote
    except (OverflowError, TypeError):
        return "unusual"
    cdef size_t size = number_size(kind) + number_size(to) + number_size(sender)
    size += number_size(term) + number_size(log_term) + number_size(index)
    size += len(entries) + number_size(commit)
    size += number_size(reject) + number_size(hint) + number_size(vote)
    if context:
        size += field_size(len(context))
    cdef Writer writer
    output = blank(size, &writer)
    put_number(&writer, TYPE, kind)
    put_number(&writer, TO, to)
    put_number(&writer, FROM, sender)
    put_number(&writer, TERM, term)
    put_number(&writer, LOG_TERM, log_term)
    put_number(&writer, INDEX, index)
    put_span(&writer, span_of(entries))
    put_number(&writer, COMMIT, commit)
    put_number(&writer, REJECT, reject)
    put_number(&writer, REJECT_HINT, hint)
    if context:
        put_field(&writer, CONTEXT, span_of(context))
    put_number(&writer, VOTE, vote)
    finish(&writer)
    return output


def encode_entries(entries):
    """Python: ``codec.encode_entries``."""
    cdef tuple batch = tuple(entries)
    cdef size_t size = 0
    cdef Writer writer
    cdef bytes data
    for entry in batch:
        if type(entry.data) is not bytes:
            return "unusual"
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
    """Return a message of one of these kinds.

    Python: ``codec.decode_message``.
    """
    cdef uint64_t kind, to, sender, term, log_term, index, commit, reject, hint, vote
    cdef Span data, field, context
    cdef list entries = []
    if type(payload) is not bytes:
        return "unusual"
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
            return "unusual"
        entries.append(entry)
    take_number(&data, COMMIT, &commit)
    take_number(&data, REJECT, &reject)
    take_number(&data, REJECT_HINT, &hint)
    take_field(&data, CONTEXT, &context)
    take_number(&data, VOTE, &vote)
    # Bytes remain if there is a snapshot, a response or a field out of order.
    if data.size or reject > 1 or kind not in kinds:
        return "unusual"
    return Message(
        kinds[kind], to, sender, term, log_term, index, tuple(entries), commit, vote,
        None, reject == 1, hint, bytes_of(context),
    )


cdef size_t entry_size(entry) except 0:
    cdef size_t data_bytes = len(entry.data)
    cdef size_t size = number_size(entry.type) + number_size(entry.term)
    size += number_size(entry.index)
    return size + (field_size(data_bytes) if data_bytes else 0)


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
