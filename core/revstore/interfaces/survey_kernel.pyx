"""Measures a batch's puts, and gives them their stored form; see ``backend_tools``."""

from cpython.buffer cimport PyBuffer_Release

from revstore.common.spans cimport (
    Span, Writer, blank, borrow, compare, finish, missing, part, prefetch, put_span,
    span_of,
)

cdef enum:
    SUFFIX_BYTES = 4
    PREFETCH_ROWS = 4
    PREFETCH_BYTES_MAX = 512


def survey(pairs):
    """Return the fields of a ``Survey``.

    Python: ``backend_tools.survey``.
    """
    cdef Py_ssize_t key_bytes_max = 0
    cdef Py_ssize_t value_bytes_max = 0
    cdef Py_ssize_t size_bytes = 0
    cdef bint is_ascending = True
    cdef bytes previous = b""
    for key, value in pairs:
        if type(key) is not bytes:
            return "unusual"
        is_ascending = is_ascending and compare(span_of(previous), span_of(key)) < 0
        key_bytes_max = max(key_bytes_max, len(key))
        value_bytes_max = max(value_bytes_max, len(value))
        size_bytes += len(key) + len(value)
        previous = key
    return key_bytes_max, value_bytes_max, size_bytes, is_ascending


def prefixed(bytes prefix not None, pairs):
    """Python: ``backend_tools.prefixed``."""
    return [(with_prefix(prefix, key), value) for key, value in pairs]


def join_columns(
    bytes prefix not None, list keys not None, list values not None, suffixes
):
    """Python: ``backend_tools.PutColumns.pairs``."""
    cdef list pairs = []
    cdef Py_ssize_t count = len(keys)
    cdef Py_ssize_t index
    cdef Span numbers = missing()
    cdef Span ahead, suffix
    cdef Py_buffer view
    if suffixes is not None:
        numbers = borrow(suffixes, &view)
    try:
        for index in range(count):
            value = values[index]
            if suffixes is not None:
                # Sorted rows lie all over the heap.
                ahead = span_of(values[min(index + PREFETCH_ROWS, count - 1)])
                prefetch(part(ahead, 0, min(ahead.size, <size_t>PREFETCH_BYTES_MAX)))
                suffix = part(numbers, SUFFIX_BYTES * index, SUFFIX_BYTES)
                value = joined(span_of(value), suffix)
            pairs.append((with_prefix(prefix, keys[index]), value))
    finally:
        if suffixes is not None:
            PyBuffer_Release(&view)
    return pairs


cdef inline object with_prefix(bytes prefix, key):
    if type(key) is not bytes:
        return prefix + key
    return joined(span_of(prefix), span_of(key)) if prefix else key


cdef inline bytes joined(Span head, Span tail):
    cdef Writer writer
    cdef bytes data = blank(head.size + tail.size, &writer)
    put_span(&writer, head)
    put_span(&writer, tail)
    finish(&writer)
    return data
