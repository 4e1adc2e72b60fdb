"""Encodes, sorts and checksums the rows of a flush; see ``flush`` and ``checked``.

Long sorts, and the checksums of large values, run without the GIL. Each function holds
its own references to the objects whose bytes it reads meanwhile.
"""

cimport cython
from cpython.list cimport PyList_GET_ITEM
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free, qsort, realloc

from revstore.common.spans cimport (
    Span, Writer, blank, compare, crc32c, finish, is_missing, prefetch, put_big_endian,
    put_byte, put_little_endian, put_span, put_varint, span_of, varint_size,
)
from revstore_member.state.mvcc.rows.formats cimport (
    DELETION_FLAG, FLAG_BITS, NUMBER_BYTES, put_version_key, version_key_size,
)
from revstore_member.state.mvcc.rows.runs cimport CHECKSUM_BYTES

from revstore.common.gil import pause_if_due
from revstore.interfaces.backend_tools import PutColumns, Survey

cdef enum:
    MASK_SHIFT = 24  # The top byte of a key's CRC chooses its mask in the filter.
    PAUSE_ROWS = 2048
    # Getting the GIL back can take longer than this much work.
    UNLOCKED_ROWS_MIN = 256
    UNLOCKED_BYTES_MIN = 256 << 10
    # A second visit to a smaller value would hold the GIL as long as its checksum does.
    UNLOCKED_VALUE_BYTES = 1024
    CAPACITY_MIN = 16
    PREFETCH_ROWS = 6
    PREFETCH_KEY_BYTES = 128
    PREFETCH_VALUE_BYTES = 512

cdef struct Row:
    Span key, value
    Py_ssize_t position  # In ``Rows.keys`` and ``Rows.values``.

cdef object UNKNOWN = object()


@cython.final
@cython.internal
cdef class Rows:
    """The bytes of rows, for use without the GIL. A value may be None."""

    cdef Row* rows
    cdef Py_ssize_t count, capacity
    cdef list keys, values

    def __cinit__(self):
        self.keys = []
        self.values = []

    def __dealloc__(self):
        free(self.rows)

    cdef int add(self, bytes key, bytes value) except -1:
        cdef Row* moved
        if self.count == self.capacity:
            moved = <Row*>realloc(
                self.rows, (2 * self.capacity + CAPACITY_MIN) * sizeof(Row)
            )
            if moved == NULL:
                raise MemoryError
            self.rows = moved
            self.capacity = 2 * self.capacity + CAPACITY_MIN
        self.keys.append(key)
        self.values.append(value)
        self.rows[self.count] = Row(span_of(key), span_of(value), self.count)
        self.count += 1
        return 0

    cdef void sort_from(self, Py_ssize_t first) noexcept:
        """Sort the rows from this one on."""
        cdef Py_ssize_t count = self.count - first
        if is_sorted(self.rows, first, self.count):
            return
        if count < UNLOCKED_ROWS_MIN:
            qsort(&self.rows[first], count, sizeof(Row), by_key)
        else:
            with nogil:
                qsort(&self.rows[first], count, sizeof(Row), by_key)

    cdef void put_checksums(
        self, Writer* writer, uint32_t seed, uint32_t mask
    ) noexcept:
        cdef size_t size = 0
        cdef Py_ssize_t index
        for index in range(self.count):
            size += self.rows[index].value.size
        if size < UNLOCKED_BYTES_MIN:
            put_each_checksum(writer, self.rows, self.count, seed, mask)
        else:
            with nogil:
                put_each_checksum(writer, self.rows, self.count, seed, mask)

    cdef tuple split(self):
        """Return the rows that have a value, and the keys of the others."""
        cdef list keys = []
        cdef list values = []
        cdef list deletes = []
        cdef Py_ssize_t index
        cdef Row* row
        for index in range(self.count):
            pause(index)
            row = &self.rows[index]
            if is_missing(row.value):
                deletes.append(self.keys[row.position])
            else:
                keys.append(self.keys[row.position])
                values.append(self.values[row.position])
        return PutColumns(keys, values), deletes


def seal(list keys not None, list values not None, uint32_t seed, uint32_t mask):
    """Return the rows' checksums, packed, the size of their values, and their survey.

    Sorted rows lie all over the heap, so this one visit does all of that.

    Python: ``checksums.seal``.
    """
    cdef Py_ssize_t count = len(keys)
    cdef Py_ssize_t index
    cdef Py_ssize_t key_bytes = 0
    cdef Py_ssize_t key_bytes_max = 0
    cdef Py_ssize_t value_bytes = 0
    cdef Py_ssize_t value_bytes_max = 0
    cdef bint is_ascending = True
    cdef bytes previous = b""
    cdef bytes key, value
    cdef Rows large = Rows()  # The rows from the point at which their average is large.
    cdef Writer writer
    checksums = blank(CHECKSUM_BYTES * count, &writer)
    for index in range(count):
        pause(index)
        prefetch_item(keys, index + PREFETCH_ROWS, PREFETCH_KEY_BYTES)
        prefetch_item(values, index + PREFETCH_ROWS, PREFETCH_VALUE_BYTES)
        key = keys[index]
        value = values[index]
        is_ascending = is_ascending and compare(span_of(previous), span_of(key)) < 0
        previous = key
        key_bytes += len(key)
        key_bytes_max = max(key_bytes_max, len(key))
        value_bytes += len(value)
        value_bytes_max = max(value_bytes_max, len(value))
        if large.count or value_bytes >= UNLOCKED_VALUE_BYTES * (index + 1):
            large.add(key, value)
        else:
            put_checksum(&writer, span_of(key), span_of(value), seed, mask)
    large.put_checksums(&writer, seed, mask)
    finish(&writer)
    size_bytes = key_bytes + value_bytes
    survey = Survey(key_bytes_max, value_bytes_max, size_bytes, is_ascending)
    return checksums, value_bytes, survey


def split_sorted(rows):
    """Return the rows that have a value, and the keys of the others, in key order.

    Python: ``flush._sort``.
    """
    cdef Rows table = Rows()
    for key, value in rows.items():
        pause(table.count)
        table.add(key, value)
    table.sort_from(0)
    return table.split()


def split_known(keys, known):
    """Python: ``checked._split_known``."""
    cdef list found = []
    cdef list rows = []
    cdef list unknown = []
    get = known.get
    for key in keys:
        row = get(key, UNKNOWN)
        if row is UNKNOWN:
            unknown.append(key)
        elif row is not None:
            found.append(key)
            rows.append(row)
    return found, rows, unknown


def history(list events, list preds, list indexed):
    """Return the fields of a ``_History``.

    Python: ``flush._history``.
    """
    cdef Rows changes = Rows()
    cdef Rows replaced = Rows()
    cdef dict versions = {}
    cdef dict stored = {}
    cdef Py_ssize_t deletions = 0
    cdef Py_ssize_t index
    # The first rows of the current revision.
    cdef Py_ssize_t first_change = 0
    cdef Py_ssize_t first_replaced = 0
    cdef uint64_t revision = 0
    cdef uint64_t last_revision, sub
    cdef bytes key, pred, row_key
    cdef set positions = set(indexed)
    cdef bint is_deleted, is_indexed
    for index in range(len(events)):
        pause(index)
        event = events[index]
        pred = preds[index]
        last_revision = revision
        revision = event.revision
        # Only changes within a transaction can be out of order.
        if revision != last_revision:
            changes.sort_from(first_change)
            replaced.sort_from(first_replaced)
            first_change = changes.count
            first_replaced = replaced.count
        sub = event.sub
        key = event.key
        prev = event.prev
        is_deleted = event.deleted
        is_indexed = index in positions
        stored.setdefault(key, prev)
        if is_deleted or is_indexed:
            versions[version_key(span_of(key), revision)] = None
        row_key = prefixed(revision << FLAG_BITS, span_of(key))
        if prev is not None:
            replaced.add(row_key, prev)
        if is_deleted:
            changes.add(deletion_key(revision, sub), pred + key)
            deletions += 1
        elif prev is None and not sub:
            changes.add(row_key, b"")  # ``changes.FIRST_PUT``
        else:
            changes.add(row_key, put_value(pred, sub << FLAG_BITS | is_indexed))
    changes.sort_from(first_change)
    replaced.sort_from(first_replaced)
    return changes.split()[0], replaced.split()[0], versions, stored, deletions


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


cdef bint is_sorted(const Row* rows, Py_ssize_t first, Py_ssize_t stop) noexcept nogil:
    cdef Py_ssize_t index
    for index in range(first + 1, stop):
        if compare(rows[index - 1].key, rows[index].key) > 0:
            return False
    return True


cdef inline void prefetch_item(list items, Py_ssize_t index, size_t size) noexcept:
    """Load an object into the cache. Reading its size first would wait for it."""
    if index < len(items):
        prefetch(Span(<const uint8_t*>PyList_GET_ITEM(items, index), size))


cdef inline void put_checksum(
    Writer* writer, Span key, Span value, uint32_t seed, uint32_t mask
) noexcept nogil:
    put_little_endian(writer, crc32c(crc32c(seed, key), value) ^ mask, CHECKSUM_BYTES)


cdef void put_each_checksum(
    Writer* writer, const Row* rows, Py_ssize_t count, uint32_t seed, uint32_t mask
) noexcept nogil:
    cdef Py_ssize_t index
    for index in range(count):
        put_checksum(writer, rows[index].key, rows[index].value, seed, mask)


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


cdef bytes version_key(Span key, uint64_t revision):
    cdef Writer writer
    cdef bytes row_key = blank(version_key_size(key), &writer)
    put_version_key(&writer, key, revision)
    finish(&writer)
    return row_key


cdef bytes put_value(bytes pred, uint64_t packed):
    cdef Writer writer
    cdef bytes value = blank(len(pred) + varint_size(packed), &writer)
    put_span(&writer, span_of(pred))
    put_varint(&writer, packed)
    finish(&writer)
    return value
