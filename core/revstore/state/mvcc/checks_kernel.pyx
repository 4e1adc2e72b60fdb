"""Verifies the rows that an engine returns or lends; see ``checked_view``.

Each function returns False for damage. While rows are borrowed, nothing allocates a
container, which could run a destructor that closes the backend.
"""

from revstore.common.spans cimport *
from revstore.state.mvcc.runs cimport *

cdef enum:
    # Beyond this size, the key filter is a cheaper witness of a miss than its neighbors.
    NEIGHBOR_BYTES_MAX = 1024


def split(pairs, uint32_t seed, bytes lo, bytes hi):
    """Verify a forward scan's chunk; return its keys and its values."""
    cdef list keys = [], values = []
    cdef bytes key, value, last = lo
    cdef Row row
    for pair in pairs:
        key, value = pair
        row = Row(span_of(key), span_of(value))
        if not is_intact(row, seed) or compare(row.key, span_of(last)) < (len(keys) > 0):
            return False
        keys.append(key)
        values.append(bytes_of(unsealed(row.value, seed)) if seed else value)
        last = key
    return is_below(span_of(last), span_of(hi)) and (keys, values)


def ascend(pairs, bytes lo, bytes hi):
    """Verify that a chunk is a list of tuples, whose keys ascend within the bounds."""
    cdef Span key, last = span_of(lo)
    cdef int order_min = 0
    if type(pairs) is not list:
        return False
    for pair in pairs:
        key = span_of((<tuple>pair)[0]) if type(pair) is tuple else missing()
        if is_missing(key) or compare(key, last) < order_min:
            return False
        last, order_min = key, 1
    return is_below(last, span_of(hi))


def scan(size_t bytes_max, uint32_t seed, list starts, bytes hi, size_t limit, data, list runs):
    """Return the keys and values of all lent rows but the last, and a resume key.

    Also returns the sum of their checksums, if they are sealed.
    """
    cdef list keys = [], values = []
    cdef bytes lo = starts[0], places = runs[0], resume = None
    cdef size_t size = 0
    cdef uint64_t checksum_sum = 0
    cdef Py_buffer view
    cdef Run run
    run.places, run.hi, run.seed = span_of(places), span_of(hi), seed
    run.data = borrow(data, &view)
    try:
        if not begin(&run, span_of(lo), limit):
            return False
        while not is_missing(run.row.key):
            if run.index + 1 == run.stop or size >= bytes_max:
                resume = bytes_of(run.row.key)
                break
            keys.append(bytes_of(run.row.key))
            values.append(bytes_of(run.row.value))
            size += run.row.value.size
            if seed:
                checksum_sum += little_endian(
                    row_at(&run, run.index).value, run.row.value.size, CHECKSUM_BYTES
                )
            if not advance(&run):
                return False
    finally:
        PyBuffer_Release(&view)
    return keys, values, resume, checksum_sum


def count(uint32_t seed, list starts, bytes hi, size_t limit, data, list runs):
    """Count all lent rows but the last; also return a resume key.

    Verifies the order of all keys, and the two rows at each end.
    """
    cdef bytes lo = starts[0], places = runs[0], resume = None
    cdef size_t first
    cdef Span key
    cdef Py_buffer view
    cdef Run run
    run.places, run.hi, run.seed = span_of(places), span_of(hi), seed
    run.data = borrow(data, &view)
    try:
        if not begin(&run, span_of(lo), limit):
            return False
        first = run.index
        while not is_missing(run.row.key) and run.index + 1 < run.stop:
            if run.index + 3 < length(&run):
                key = row_at(&run, run.index + 1).key
                if compare(key, run.row.key) <= 0 or not is_below(key, run.hi):
                    return False
                run.index, run.row.key = run.index + 1, key
                continue
            key = run.row.key
            if not advance(&run):
                return False
        if run.index > first and not is_missing(run.row.key):
            resume = successor(key)
    finally:
        PyBuffer_Release(&view)
    return run.index - first, resume


def look_up(uint32_t seed, list keys, bytes hi, size_t limit, data, list runs):
    """Return the keys' values, and the missing keys that still need a witness."""
    cdef list values = [], unconfirmed = []
    cdef bytes key, places
    cdef Row first, last
    cdef Py_ssize_t index
    cdef Py_buffer view
    cdef Run run
    run.hi, run.seed = missing(), seed
    run.data = borrow(data, &view)
    try:
        for index in range(len(keys)):
            key, places = keys[index], runs[index]
            run.places = span_of(places)
            first, last = row_at(&run, 0), row_at(&run, 1)
            if (
                max(first.value.size, last.value.size) > NEIGHBOR_BYTES_MAX
                and not equals(first.key, span_of(key))
                and not equals(last.key, span_of(key))
            ):
                unconfirmed.append(key)
                values.append(None)
            elif not begin(&run, span_of(key), limit):
                return False
            elif equals(run.row.key, span_of(key)):
                values.append(bytes_of(run.row.value))
            else:
                values.append(None)
    finally:
        PyBuffer_Release(&view)
    return values, unconfirmed
