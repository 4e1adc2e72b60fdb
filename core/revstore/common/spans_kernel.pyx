"""Tells whether this processor can run the kernels, and exposes ``spans`` to tests."""

from cpython.buffer cimport PyBuffer_Release
from libc.stdint cimport uint8_t, uint64_t

from revstore.common.spans cimport (
    HAS_CRC32C, Span, Writer, big_endian, blank, borrow, bytes_of, crc32c, finish,
    is_missing, little_endian, part, put_big_endian, put_field, put_little_endian,
    put_number, put_zeros, rest, span_of, take_field, take_number,
)

cdef enum:  # Any two tags.
    BYTES_TAG = 0x0A
    NUMBER_TAG = 0x10

if not HAS_CRC32C:
    raise ImportError("this processor has no CRC-32C instruction")


def read(bytes data, uint64_t offset, uint64_t size, uint8_t tag):
    """Return the result of each way to read at an offset."""
    cdef Span span = span_of(data)
    cdef Span numbers = rest(span, offset)
    cdef Span fields = numbers
    cdef Span field
    cdef Span piece = part(span, offset, size)
    cdef uint64_t number
    return (
        None if is_missing(piece) else bytes_of(piece),
        little_endian(span, offset, size % sizeof(number)),
        big_endian(span, offset, size % sizeof(number)),
        (number, numbers.size) if take_number(&numbers, tag, &number) else None,
        (bytes_of(field), fields.size) if take_field(&fields, tag, &field) else None,
        crc32c(tag, piece),
    )


def copy(owner):
    """Return the bytes of a buffer."""
    cdef Py_buffer view
    cdef Span span = borrow(owner, &view)
    try:
        return bytes_of(span)
    finally:
        PyBuffer_Release(&view)


def write(bytes data, uint64_t number, size_t size):
    """Return the result of each way to write. Raises unless it has this size."""
    cdef Writer writer
    cdef bytes output = blank(size, &writer)
    put_field(&writer, BYTES_TAG, span_of(data))
    put_number(&writer, NUMBER_TAG, number)
    put_little_endian(&writer, number, 4)
    put_big_endian(&writer, number, 8)
    put_zeros(&writer, 3)
    finish(&writer)
    return output
