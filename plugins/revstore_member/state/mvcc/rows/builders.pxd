"""Builds a ``batches.Column`` piece by piece, given upper bounds for its size."""

from revstore.common.spans cimport Span, Writer, blank, put_little_endian, put_span
from revstore_member.state.mvcc.rows.columns cimport DATA_BYTES_MAX, OFFSET_BYTES

cdef struct Builder:
    Writer offsets, data
    size_t bytes_max


cdef inline tuple begin_column(Builder* builder, size_t items_max, size_t bytes_max):
    """Return the builder's buffers, which the caller keeps until ``end_column``."""
    offsets = blank((items_max + 1) * OFFSET_BYTES, &builder.offsets)
    data = blank(bytes_max, &builder.data)
    builder.bytes_max = bytes_max
    put_little_endian(&builder.offsets, 0, OFFSET_BYTES)
    return offsets, data

cdef inline void end_item(Builder* builder) noexcept nogil:
    """End the item whose pieces were put into ``builder.data``."""
    put_little_endian(
        &builder.offsets, builder.bytes_max - builder.data.room, OFFSET_BYTES
    )

cdef inline void add_item(Builder* builder, Span last_piece) noexcept nogil:
    put_span(&builder.data, last_piece)
    end_item(builder)

cdef inline tuple end_column(Builder* builder, tuple buffers):
    """Return the fields of the column."""
    offsets, data = buffers
    return _filled(offsets, &builder.offsets), _filled(data, &builder.data)

cdef inline bytes _filled(bytes buffer, Writer* writer):
    cdef size_t size = len(buffer) - writer.room
    if writer.has_overflowed or size > DATA_BYTES_MAX:
        raise AssertionError("a kernel miscalculated the size of its output")
    return buffer[:size]
