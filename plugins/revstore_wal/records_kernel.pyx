"""Encodes the records of a batch; see ``encode``."""

from libc.stdint cimport uint32_t, uint64_t

from revstore.common.spans cimport (
    Span, Writer, blank, crc32c, field_size, finish, missing, number_size,
    put_little_endian, put_number, put_span, put_zeros, span_of, written_since,
)
from revstore.proto.field_tags cimport ENTRY_DATA, ENTRY_INDEX, ENTRY_TERM, ENTRY_TYPE

cdef enum:  # The tags of walpb.Record.
    RECORD_TYPE = 0x08
    RECORD_CRC = 0x10
    RECORD_DATA = 0x1A

cdef enum:
    ENTRY = 2  # A record's type.
    # A length word precedes each record. Its top byte has the size of any padding.
    WORD_BYTES = 8
    PADDING_SHIFT = 56
    IS_PADDED = 0x80
    # Three varint fields, and the tag and length of the data.
    HEAD_BYTES_MAX = 44
    # The length word, the record's three fields before the entry, and padding.
    FRAME_BYTES_MAX = 36
    # Larger batches are not copied here, because that would hold the GIL.
    DATA_BYTES_MAX = 4 << 20


def encode_record(uint32_t kind, uint32_t crc, bytes data not None):
    """Python: ``encode.encode_record``."""
    cdef Writer writer
    cdef size_t size = record_size(kind, crc, len(data))
    output = blank(WORD_BYTES + size + -size % WORD_BYTES, &writer)
    put_record(&writer, kind, crc, missing(), span_of(data))
    finish(&writer)
    return output


def encode_entries(entries, uint32_t crc, size_t sample_bytes):
    """Return the records, the checksum, the data's size, the samples and the terms.

    Declines entries that are large, or whose indexes are not consecutive.

    Python: ``encode.encode_entries``.
    """
    cdef list batch = list(entries)
    cdef list samples = []
    cdef list terms = []
    cdef Py_ssize_t data_bytes = measure(batch)
    if data_bytes < 0:
        return "large"
    cdef Writer writer, head_writer, head_start
    cdef size_t room = data_bytes + len(batch) * (HEAD_BYTES_MAX + FRAME_BYTES_MAX)
    cdef bytes output = blank(room, &writer)
    cdef bytes data
    cdef bytes _scratch = blank(HEAD_BYTES_MAX, &head_start)  # Owns those bytes.
    cdef Writer start = writer
    cdef size_t sample_at = sample_bytes
    cdef size_t offset
    cdef uint64_t last_term = 0
    cdef uint64_t last_kind = 0
    cdef uint64_t index, term, kind
    cdef Span head
    for entry in batch:
        index = entry.index
        term = entry.term
        kind = entry.type
        data = entry.data
        offset = start.room - writer.room
        if offset >= sample_at:
            samples.append((index, offset, crc))
            sample_at = offset + sample_bytes
        if not terms or term != last_term or kind != last_kind:
            terms.append((index, term))
            last_term = term
            last_kind = kind
        head_writer = head_start
        put_number(&head_writer, ENTRY_TYPE, kind)
        put_number(&head_writer, ENTRY_TERM, term)
        put_number(&head_writer, ENTRY_INDEX, index)
        if data:
            put_number(&head_writer, ENTRY_DATA, len(data))
        head = written_since(&head_writer, head_start)
        crc = crc32c(crc32c(crc, head), span_of(data))
        put_record(&writer, ENTRY, crc, head, span_of(data))
    return shortened(output, &writer), crc, data_bytes, samples, terms


cdef Py_ssize_t measure(list entries) except -2:
    """Return the size of the entries' data, or -1 to decline them."""
    cdef size_t data_bytes = 0
    cdef uint64_t index = entries[0].index if entries else 0
    for entry in entries:
        data = entry.data
        if <uint64_t>entry.index != index or type(data) is not bytes:
            return -1
        index += 1
        data_bytes += len(<bytes>data)
    return data_bytes if data_bytes <= DATA_BYTES_MAX else -1


cdef size_t record_size(uint32_t kind, uint32_t crc, size_t data_bytes) noexcept:
    return number_size(kind) + number_size(crc) + field_size(data_bytes)


cdef void put_record(
    Writer* writer, uint32_t kind, uint32_t crc, Span head, Span data
) noexcept:
    cdef size_t size = record_size(kind, crc, head.size + data.size)
    cdef uint64_t padding = -size % WORD_BYTES
    cdef uint64_t top_byte = IS_PADDED | padding if padding else 0
    put_little_endian(writer, top_byte << PADDING_SHIFT | size, WORD_BYTES)
    put_number(writer, RECORD_TYPE, kind)
    put_number(writer, RECORD_CRC, crc)
    put_number(writer, RECORD_DATA, head.size + data.size)
    put_span(writer, head)
    put_span(writer, data)
    put_zeros(writer, padding)


cdef object shortened(bytes output, Writer* writer):
    """Return the part of ``output`` that was written, without copying it."""
    cdef size_t size = len(output) - writer.room
    put_zeros(writer, writer.room)
    finish(writer)
    return memoryview(output)[:size]
