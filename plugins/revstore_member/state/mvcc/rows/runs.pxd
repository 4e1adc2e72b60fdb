"""Verifies a run of lent rows while it is read; see ``Snapshot.lend_rows``.

A seed of 0 means that the values are not sealed, because the engine has checksums.
"""

from libc.stdint cimport uint32_t, uint64_t

from revstore.common.spans cimport (
    Span, Writer, blank, compare, crc32c, finish, is_missing, little_endian, missing,
    part, prefetch, put_byte, put_span,
)
from revstore.common.trees cimport PLACE_BYTES, PLACE_FIELD_BYTES

cdef enum:
    PREFETCH_ROWS_AHEAD = 2
    PREFETCH_BYTES_MAX = 2048
    CHECKSUM_BYTES = 4

cdef struct Row:
    Span key, value

cdef struct Run:
    Span data, places, hi
    uint32_t seed
    size_t index  # The position of ``row``.
    size_t stop  # If the run ends here, the backend stopped at its limit.
    Row row  # Verified and unsealed. Its key is missing once the run has no more.
    bint is_cut  # True if the run has no more rows, but the range may.


cdef inline size_t length(Run* run) noexcept nogil:
    return run.places.size // PLACE_BYTES

cdef inline Span lent_span(Run* run, size_t offset) noexcept nogil:
    cdef Span place = part(run.places, offset, PLACE_BYTES // 2)
    if is_missing(place):
        return place
    cdef uint64_t start = little_endian(place, 0, PLACE_FIELD_BYTES)
    cdef uint64_t size = little_endian(place, PLACE_FIELD_BYTES, PLACE_FIELD_BYTES)
    return part(run.data, start, size)

cdef inline Row row_at(Run* run, size_t index) noexcept nogil:
    cdef size_t offset = index * PLACE_BYTES
    return Row(lent_span(run, offset), lent_span(run, offset + PLACE_BYTES // 2))

cdef inline bint is_intact(Row row, uint32_t seed) noexcept nogil:
    if is_missing(row.key) or is_missing(row.value):
        return False
    # A checksum is masked so that it brings the CRC of its row back to the seed.
    return not seed or (
        row.value.size >= CHECKSUM_BYTES
        and crc32c(crc32c(seed, row.key), row.value) == seed
    )

cdef inline Span unsealed(Span value, uint32_t seed) noexcept nogil:
    return part(value, 0, value.size - CHECKSUM_BYTES) if seed else value

cdef inline bint is_below(Span key, Span hi) noexcept nogil:
    """Return whether a key is below an upper bound, which may be missing."""
    return is_missing(hi) or compare(key, hi) < 0

cdef inline bytes successor(Span key):
    cdef Writer writer
    cdef bytes after = blank(key.size + 1, &writer)
    put_span(&writer, key)
    put_byte(&writer, 0)
    finish(&writer)
    return after


# ----- Each of these returns False for damage.

cdef inline bint begin(Run* run, Span lo, size_t limit) noexcept nogil:
    """Verify the row before the range, and move to the first row in it."""
    cdef Row first = row_at(run, 0)
    run.index = 0
    if length(run) and compare(first.key, lo) < 0:
        if not is_intact(first, run.seed):
            return False
        run.index = 1
    run.stop = run.index + limit
    return length(run) <= run.stop and _load(run, lo, 0)

cdef inline bint advance(Run* run) noexcept nogil:
    cdef Span ahead = row_at(run, run.index + PREFETCH_ROWS_AHEAD).value
    # Consecutive rows are rarely adjacent, so the processor cannot predict them.
    prefetch(part(ahead, 0, min(ahead.size, <size_t>PREFETCH_BYTES_MAX)))
    run.index += 1
    return _load(run, run.row.key, 1)

cdef inline bint _load(Run* run, Span floor, int order_min) noexcept nogil:
    """Verify the current row, whose key may equal ``floor`` if ``order_min`` is 0."""
    cdef Row row = row_at(run, run.index)
    run.row = Row(missing(), missing())
    run.is_cut = run.index == run.stop
    if run.index == length(run):
        return True
    if not is_intact(row, run.seed) or compare(row.key, floor) < order_min:
        return False
    if is_below(row.key, run.hi):
        run.row = Row(row.key, unsealed(row.value, run.seed))
    return True
