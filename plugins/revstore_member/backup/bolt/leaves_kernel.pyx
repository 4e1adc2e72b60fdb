"""Encodes and decodes bbolt's leaves; see ``pages`` and ``reader``."""

from libc.stdint cimport uint32_t, uint64_t

from revstore.common.spans cimport (
    Span, Writer, blank, compare, finish, is_missing, little_endian, missing, part,
    put_little_endian, put_span, put_zeros, span_of,
)
from revstore_member.state.mvcc.rows.builders cimport (
    Builder, add_item, begin_column, end_column
)
from revstore_member.state.mvcc.rows.columns cimport Items, item, items_of

from revstore_member.state.mvcc.bulk.batches import Column, RowBatch

cdef enum:
    PAGE_BYTES = 4096
    LEAF = 0x02
    # A page's header: its number, its kind, and counts of its rows and further pages.
    HEADER_BYTES = 16
    NUMBER_BYTES = 8
    KIND_BYTES = 2
    COUNT_AT = NUMBER_BYTES + KIND_BYTES
    COUNT_BYTES = 2
    OVERFLOW_BYTES = 4
    # One element for each row. The key's position is relative to the element.
    ELEMENT_BYTES = 16
    FIELD_BYTES = 4
    FLAGS_AT = 0
    POSITION_AT = 4
    KEY_SIZE_AT = 8
    VALUE_SIZE_AT = 12

cdef struct Row:
    Span key, value

cdef struct Totals:
    size_t rows, key_bytes, value_bytes

cdef struct Slice:
    Items keys, values
    size_t start, stop


def encode(uint64_t number, list slices, uint32_t flags):
    """Python: ``pages.leaf``."""
    cdef Totals totals = Totals(0, 0, 0)
    cdef Writer writer
    for each in slices:
        measure_slice(slice_of(each), &totals)
    cdef size_t position = ELEMENT_BYTES * totals.rows
    cdef size_t size = HEADER_BYTES + position + totals.key_bytes + totals.value_bytes
    cdef size_t pages = (size + PAGE_BYTES - 1) // PAGE_BYTES
    cdef bytes data = blank(pages * PAGE_BYTES, &writer)
    put_little_endian(&writer, number, NUMBER_BYTES)
    put_little_endian(&writer, LEAF, KIND_BYTES)
    put_little_endian(&writer, totals.rows, COUNT_BYTES)
    put_little_endian(&writer, pages - 1, OVERFLOW_BYTES)
    for each in slices:
        position = put_elements(&writer, slice_of(each), flags, position)
    for each in slices:
        put_rows(&writer, slice_of(each))
    put_zeros(&writer, pages * PAGE_BYTES - size)
    finish(&writer)
    return data


def join(list slices):
    """Python: ``pages.join_rows``."""
    cdef Totals totals = Totals(0, 0, 0)
    cdef Writer writer
    for each in slices:
        measure_slice(slice_of(each), &totals)
    cdef bytes data = blank(totals.key_bytes + totals.value_bytes, &writer)
    for each in slices:
        put_rows(&writer, slice_of(each))
    finish(&writer)
    return data


def decode(list leaves, uint32_t flags, bytes floor):
    """Python: ``reader.BoltFile._decode``."""
    cdef Totals totals = Totals(0, 0, 0)
    cdef Span last = span_of(floor)
    cdef Span leaf
    cdef Builder keys, values
    cdef Row row
    cdef size_t index
    for _, data in leaves:
        if not check_leaf(span_of(data), flags, &last, &totals):
            return "damage"
    key_buffers = begin_column(&keys, totals.rows, totals.key_bytes)
    value_buffers = begin_column(&values, totals.rows, totals.value_bytes)
    for _, data in leaves:
        leaf = span_of(data)
        for index in range(row_count(leaf)):
            row = row_at(leaf, index, flags)
            add_item(&keys, row.key)
            add_item(&values, row.value)
    return RowBatch(
        Column(*end_column(&keys, key_buffers)),
        Column(*end_column(&values, value_buffers)),
    )


cdef inline void count_row(Totals* totals, Row row) noexcept nogil:
    totals.rows += 1
    totals.key_bytes += row.key.size
    totals.value_bytes += row.value.size


# ----- encoding

cdef Slice slice_of(tuple fields) except *:
    rows, start, stop = fields
    return Slice(items_of(rows.keys), items_of(rows.values), start, stop)


cdef void measure_slice(Slice rows, Totals* totals) noexcept nogil:
    cdef size_t index
    for index in range(rows.start, rows.stop):
        count_row(totals, Row(item(&rows.keys, index), item(&rows.values, index)))


cdef size_t put_elements(
    Writer* writer, Slice rows, uint32_t flags, size_t position
) noexcept nogil:
    """Write elements, given the first one's position; return the next one's."""
    cdef size_t index, key_bytes, value_bytes
    for index in range(rows.start, rows.stop):
        key_bytes = item(&rows.keys, index).size
        value_bytes = item(&rows.values, index).size
        put_little_endian(writer, flags, FIELD_BYTES)
        put_little_endian(writer, position, FIELD_BYTES)
        put_little_endian(writer, key_bytes, FIELD_BYTES)
        put_little_endian(writer, value_bytes, FIELD_BYTES)
        position += key_bytes + value_bytes - ELEMENT_BYTES
    return position


cdef void put_rows(Writer* writer, Slice rows) noexcept nogil:
    cdef size_t index
    for index in range(rows.start, rows.stop):
        put_span(writer, item(&rows.keys, index))
        put_span(writer, item(&rows.values, index))


# ----- decoding

cdef inline size_t row_count(Span leaf) noexcept nogil:
    return little_endian(leaf, COUNT_AT, COUNT_BYTES)


cdef inline Row row_at(Span leaf, size_t index, uint32_t flags) noexcept nogil:
    """Return a row. Its value is missing if it has invalid bounds or flags."""
    cdef size_t start = HEADER_BYTES + ELEMENT_BYTES * index
    cdef Span element = part(leaf, start, ELEMENT_BYTES)
    cdef size_t key_at = start + little_endian(element, POSITION_AT, FIELD_BYTES)
    cdef size_t key_bytes = little_endian(element, KEY_SIZE_AT, FIELD_BYTES)
    cdef size_t value_bytes = little_endian(element, VALUE_SIZE_AT, FIELD_BYTES)
    if is_missing(element) or little_endian(element, FLAGS_AT, FIELD_BYTES) != flags:
        return Row(missing(), missing())
    return Row(
        part(leaf, key_at, key_bytes), part(leaf, key_at + key_bytes, value_bytes)
    )


cdef bint check_leaf(
    Span leaf, uint32_t flags, Span* last, Totals* totals
) noexcept nogil:
    """Check and count a leaf's rows. Only the very first key may equal ``last``."""
    cdef size_t size = 0
    cdef size_t index
    cdef Row row
    for index in range(row_count(leaf)):
        row = row_at(leaf, index, flags)
        if is_missing(row.value) or compare(row.key, last[0]) < (totals.rows > 0):
            return False
        last[0] = row.key
        size += row.key.size + row.value.size
        count_row(totals, row)
    # Overlapping rows could make a small file fill the memory.
    return max(size, <size_t>HEADER_BYTES) <= leaf.size
