"""Reads and writes a ``batches.Column`` without an object per item."""

from revstore.common.spans cimport (
    Buffer, Span, Writer, buffer_bytes, empty_buffer, extend, free_buffer,
    little_endian, missing, part, put_little_endian, put_span, span_of,
)

cdef enum:
    OFFSET_BYTES = 4
    DATA_BYTES_MAX = 0x7FFFFFFF

cdef struct Items:
    Span offsets, data
    size_t count

cdef struct ColumnWriter:
    Buffer offsets, data


cdef inline Items items_of(column) except *:
    """Return a column's items, which are valid as long as the column exists."""
    cdef Span offsets = span_of(column.offsets)
    cdef size_t bounds = offsets.size // OFFSET_BYTES
    return Items(offsets, span_of(column.data), bounds - 1 if bounds else 0)

cdef inline Span item(const Items* items, size_t index) noexcept nogil:
    """Return an item, or a missing span after the last one."""
    cdef size_t at = index * OFFSET_BYTES
    cdef size_t start = little_endian(items.offsets, at, OFFSET_BYTES)
    cdef size_t end = little_endian(items.offsets, at + OFFSET_BYTES, OFFSET_BYTES)
    return part(items.data, start, end - start) if index < items.count else missing()


cdef inline ColumnWriter empty_column() noexcept nogil:
    """Return a writer, which must be passed to ``free_column``."""
    cdef ColumnWriter column = ColumnWriter(empty_buffer(), empty_buffer())
    end_item(&column)
    return column

cdef inline void free_column(ColumnWriter* column) noexcept nogil:
    free_buffer(&column.offsets)
    free_buffer(&column.data)

cdef inline void end_item(ColumnWriter* column) noexcept nogil:
    """Make an item of the data that was added since the last one."""
    cdef Writer writer = extend(&column.offsets, OFFSET_BYTES)
    put_little_endian(&writer, column.data.size, OFFSET_BYTES)
    if column.data.size > DATA_BYTES_MAX:
        column.data.has_failed = True

cdef inline void add_item(ColumnWriter* column, Span data) noexcept nogil:
    cdef Writer writer = extend(&column.data, data.size)
    put_span(&writer, data)
    end_item(column)

cdef inline tuple column_fields(const ColumnWriter* column):
    """Return the arguments for ``Column``."""
    return buffer_bytes(&column.offsets), buffer_bytes(&column.data)
