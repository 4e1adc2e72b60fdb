"""Measures a list of pairs in one pass; see ``backend_tools.survey``."""

from revstore.common.spans cimport compare, span_of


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
