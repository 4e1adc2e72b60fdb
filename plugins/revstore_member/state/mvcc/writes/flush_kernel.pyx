"""Encodes, sorts and seals the rows of a flush; see ``flush`` and ``checked``.

Sorting, copying and checksums run without the GIL. Each function holds its own
references to the objects whose bytes it reads meanwhile.
"""

cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, qsort

from revstore.common.spans cimport (
    Span, Writer, blank, compare, crc32c, finish, is_missing, put_big_endian, put_byte,
    put_little_endian, put_span, put_varint, span_of, varint_size,
)
from revstore_member.state.mvcc.rows.formats cimport (
    DELETION_FLAG, FLAG_BITS, NUMBER_BYTES,
)
from revstore_member.state.mvcc.rows.runs cimport CHECKSUM_BYTES

from revstore.common.gil import pause_if_due

cdef enum:
    MASK_SHIFT = 24  # The top byte of a key's CRC chooses its mask in the filter.
    PAUSE_ROWS = 2048
    # Getting the GIL back can take longer than this much work.
    UNLOCKED_ROWS_MIN = 256

cdef struct Row:
    Span key, value
    Writer sealed
    Py_ssize_t position
    uint32_t checksum


@cython.internal
cdef class Rows:
    """The bytes of a list of pairs, for use without the GIL."""

    cdef Row* rows
    cdef Py_ssize_t count
    cdef list pairs

    def __cinit__(self, pairs):
        cdef Py_ssize_t index
        cdef bytes key, value
        self.pairs = []
        for index, pair in enumerate(pairs):
            pause(index)
            self.pairs.append(tuple(pair))
        # One more, because ``calloc`` may return NULL for a size of zero.
        self.rows = <Row*>calloc(len(self.pairs) + 1, sizeof(Row))
        if self.rows == NULL:
            raise MemoryError
        self.count = len(self.pairs)
        for index in range(self.count):
            pause(index)
            key, value = <tuple>self.pairs[index]
            self.rows[index].key = span_of(key)
            self.rows[index].value = span_of(value)
            self.rows[index].position = index

    def __dealloc__(self):
        free(self.rows)

    cdef void sort(self) noexcept:
        if self.count < UNLOCKED_ROWS_MIN:
            qsort(self.rows, self.count, sizeof(Row), by_key)
        else:
            with nogil:
                qsort(self.rows, self.count, sizeof(Row), by_key)

    cdef void add_checksums(self, uint32_t seed, uint32_t mask) noexcept:
        if self.count < UNLOCKED_ROWS_MIN:
            seal_all(self.rows, self.count, seed, mask)
        else:
            with nogil:
                seal_all(self.rows, self.count, seed, mask)


def seal(pairs, uint32_t seed, uint32_t mask, bint has_suffix):
    """Return the rows' checksums, and the rows, which end in them if ``has_suffix``.

    Python: ``checksums.seal``.
    """
    cdef Rows table = Rows(pairs)
    cdef list sealed = [] if has_suffix else table.pairs
    cdef list checksums = []
    cdef Row* row
    cdef Py_ssize_t index
    for index in range(table.count if has_suffix else 0):
        pause(index)
        row = &table.rows[index]
        value = blank(row.value.size + CHECKSUM_BYTES, &row.sealed)
        sealed.append(((<tuple>table.pairs[index])[0], value))
    table.add_checksums(seed, mask)
    for index in range(table.count):
        finish(&table.rows[index].sealed)
        checksums.append(table.rows[index].checksum)
    return checksums, sealed


def split_sorted(pairs):
    """Return the pairs that have a value, and the keys of the others, in key order.

    Python: ``flush._add_sorted``.
    """
    cdef Rows table = Rows(pairs)
    cdef list puts = []
    cdef list deletes = []
    cdef Py_ssize_t index
    table.sort()
    for index in range(table.count):
        pause(index)
        pair = table.pairs[table.rows[index].position]
        if is_missing(table.rows[index].value):
            deletes.append((<tuple>pair)[0])
        else:
            puts.append(pair)
    return puts, deletes


def history(list events, list preds, list indexed):
    """Return the sorted rows of CHANGES and REPLACED, and the deletions' events.

    Python: ``flush._history``.
    """
    cdef list changes = []
    cdef list replaced = []
    cdef list deletions = []
    cdef set is_indexed = set(indexed)
    cdef Py_ssize_t index
    cdef uint64_t revision, sub
    cdef bytes last = b""
    cdef bytes key, pred, row_key
    cdef bint is_sorted = True
    cdef bint was_deleted = False
    cdef bint is_deleted
    for index in range(len(events)):
        pause(index)
        event = events[index]
        pred = preds[index]
        revision = event.revision
        sub = event.sub
        key = event.key
        prev = event.prev
        row_key = prefixed(revision << FLAG_BITS, span_of(key))
        is_deleted = event.deleted
        # Only changes within a transaction can be out of order.
        if sub and (
            was_deleted > is_deleted or compare(span_of(row_key), span_of(last)) < 0
        ):
            is_sorted = False
        last = row_key
        was_deleted = is_deleted
        if prev is not None:
            replaced.append((row_key, prev))
        if is_deleted:
            changes.append((deletion_key(revision, sub), pred + key))
            deletions.append(event)
        elif prev is None and not sub:
            changes.append((row_key, b""))  # ``changes.FIRST_PUT``
        else:
            value = put_value(pred, sub << FLAG_BITS | (index in is_indexed))
            changes.append((row_key, value))
    if not is_sorted:
        changes = split_sorted(changes)[0]
        replaced = split_sorted(replaced)[0]
    return changes, replaced, deletions


def add_to_filter(bytearray bits, keys, tuple masks):
    """Python: ``key_filter.KeyFilter.add``."""
    cdef uint32_t last = len(bits) - 1
    cdef uint32_t code
    cdef bytes key
    for key in keys:
        code = crc32c(0, span_of(key))
        bits[code & last] = (
            <uint8_t>bits[code & last] | <uint8_t>masks[code >> MASK_SHIFT]
        )


cdef inline int pause(Py_ssize_t index) except -1:
    if index % PAUSE_ROWS == PAUSE_ROWS - 1:
        pause_if_due()
    return 0


cdef int by_key(const void* a, const void* b) noexcept nogil:
    return compare((<const Row*>a).key, (<const Row*>b).key)


cdef void seal_all(
    Row* rows, Py_ssize_t count, uint32_t seed, uint32_t mask
) noexcept nogil:
    cdef Py_ssize_t index
    cdef Row* row
    for index in range(count):
        row = &rows[index]
        row.checksum = crc32c(crc32c(seed, row.key), row.value) ^ mask
        if row.sealed.room:
            put_span(&row.sealed, row.value)
            put_little_endian(&row.sealed, row.checksum, CHECKSUM_BYTES)


cdef bytes prefixed(uint64_t number, Span suffix):
    """See ``tables.revision_prefix``."""
    cdef Writer writer
    cdef size_t size = 0
    while size < NUMBER_BYTES and number >> 8 * size:
        size += 1
    cdef bytes key = blank(1 + size + suffix.size, &writer)
    put_byte(&writer, size)
    put_big_endian(&writer, number, size)
    put_span(&writer, suffix)
    finish(&writer)
    return key


cdef bytes deletion_key(uint64_t revision, uint64_t sub):
    cdef Writer writer
    cdef bytes suffix = blank(NUMBER_BYTES, &writer)
    put_big_endian(&writer, sub, NUMBER_BYTES)
    return prefixed(revision << FLAG_BITS | DELETION_FLAG, span_of(suffix))


cdef bytes put_value(bytes pred, uint64_t packed):
    cdef Writer writer
    cdef bytes value = blank(len(pred) + varint_size(packed), &writer)
    put_span(&writer, span_of(pred))
    put_varint(&writer, packed)
    finish(&writer)
    return value
