"""Reads and writes a ``batches.Column`` without an object per item."""

from revstore.common.spans cimport Span, little_endian, missing, part, span_of

cdef enum:
    OFFSET_BYTES = 4

cdef struct Items:
    Span offsets, data
    size_t count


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
