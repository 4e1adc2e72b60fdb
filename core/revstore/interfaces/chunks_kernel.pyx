"""Copies the rows and keys that an engine yields; see ``_engine_chunks``.

An iterator cannot be read twice, so these functions never decline.
"""

from revstore.common.spans cimport bytes_of, compare, rest, span_of


def take_rows(
    rows, bytes bound, bint reverse, Py_ssize_t limit, size_t prefix_bytes,
    Py_ssize_t key_bytes_max, Py_ssize_t room,
):
    """Python: ``_engine_chunks.take_rows``."""
    cdef bytes key, copy
    cdef list pairs = []
    for stored, value in rows:
        key = copied(stored)
        if bound is not None and is_below(key, bound) == reverse:
            break
        if len(key) > key_bytes_max:
            return None
        copy = copied(value)
        pairs.append((unprefixed(key, prefix_bytes), copy))
        room -= len(key) + len(copy)
        if room <= 0:
            return pairs, True
    return pairs, len(pairs) == limit


def take_keys(keys, bytes hi, size_t prefix_bytes, Py_ssize_t key_bytes_max):
    """Python: ``_engine_chunks.take_keys``."""
    cdef bytes key
    cdef list taken = []
    for stored in keys:
        key = copied(stored)
        if hi is not None and not is_below(key, hi):
            break
        if len(key) > key_bytes_max:
            return None
        taken.append(unprefixed(key, prefix_bytes))
    return taken


cdef inline bytes copied(data):
    if type(data) is bytes:
        return <bytes>data
    # Typed as an object, so that Python's own operator does the adding.
    cdef object empty = b""
    return bytes(empty + data)


cdef inline bint is_below(bytes key, bytes bound) noexcept:
    return compare(span_of(key), span_of(bound)) < 0


cdef inline bytes unprefixed(bytes key, size_t prefix_bytes):
    return bytes_of(rest(span_of(key), prefix_bytes)) if prefix_bytes else key
