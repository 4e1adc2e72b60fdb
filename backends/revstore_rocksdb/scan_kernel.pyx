"""Drives RocksDB's iterator for a forward scan; see ``snapshot``."""

from revstore.common.spans cimport bytes_of, compare, rest, span_of

cdef enum:
    PREFIX_BYTES = 1  # Before each stored key.


def read_pairs(cursor, bytes stop, Py_ssize_t rows_max, Py_ssize_t bytes_left):
    """Python: ``snapshot._read_pairs``."""
    cdef list block = []
    cdef bytes row, data
    key = cursor.key
    value = cursor.value
    step = cursor.next
    row = key()
    while row is not None and compare(span_of(row), span_of(stop)) < 0:
        data = value()
        block.append((bytes_of(rest(span_of(row), PREFIX_BYTES)), data))
        step()
        bytes_left -= len(data)
        if len(block) == rows_max or bytes_left < 0:
            break
        row = key()
    return block, row
