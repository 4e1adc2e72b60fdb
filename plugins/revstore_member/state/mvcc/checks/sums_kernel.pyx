"""Computes HashKV from the CRCs of rows that were read in any order; see ``scan_hash``.

A CRC is linear. So continuing it with a row gives the same as continuing it with as
many zeros, and then adding a term that depends only on the row.

Invariants:

1. Every put must find its row, and every hashed row must be found by a put.
2. Two rows with one tag make the kernel decline, at the latest by invariant 1.
"""

cimport cython
from libc.stdint cimport UINT32_MAX, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, qsort

from revstore.common.spans cimport (
    Buffer, Span, Writer, big_endian, byte_at, bytes_of, contents, crc32c, equals,
    extend, field_size, free_buffer, part, put_field, rest, span_of,
)
from revstore.proto.field_tags cimport KV_KEY
from revstore_member.state.mvcc.rows.columns cimport Items, item, items_of
from revstore_member.state.mvcc.rows.formats cimport (
    FLAG_BITS, LOG_KEY_BYTES, Change, Position, Stored, decode_change, decode_row,
    put_log_key,
)
from revstore_member.state.mvcc.rows.runs cimport Row

cdef enum:
    ROWS_PER_FREE_SLOT = 4
    HALF_TAG_BITS = 32

cdef bytes ZEROS = bytes(4096)
cdef uint32_t NOT_HASHED = UINT32_MAX

cdef struct Sum:
    uint64_t tag  # Stands for the row's key and revision; 0 in a free slot.
    uint32_t term
    uint32_t size  # Or ``NOT_HASHED``.


@cython.final
cdef class RowSums:
    """Takes all rows of CURRENT and REPLACED, and then the changes in log order.

    Python: ``hashing._HashPass._add_page``.
    """

    cdef readonly uint32_t crc
    cdef readonly bint has_live_row
    cdef readonly size_t unused_rows  # Those that are hashed, but have had no change.
    cdef Sum* slots  # A hash table, never full.
    cdef size_t capacity, room
    cdef uint64_t flushed, bound, first_uncompacted
    cdef dict unflushed
    cdef Buffer tombstone

    def __cinit__(self, size_t rows_max, uint32_t crc, rule, uint64_t flushed):
        self.crc = crc
        self.flushed = flushed
        self.bound = rule.bound
        self.first_uncompacted = rule.compact_revision + 1
        self.unflushed = rule.unflushed
        self.room = rows_max
        self.capacity = rows_max + rows_max // ROWS_PER_FREE_SLOT + 1
        self.slots = <Sum*>calloc(self.capacity, sizeof(Sum))
        if self.slots == NULL:
            raise MemoryError

    def __dealloc__(self):
        free(self.slots)
        free_buffer(&self.tombstone)

    def add_rows(self, batch, bint is_replaced):
        """Note the rows of a batch of CURRENT or REPLACED."""
        cdef Items keys = items_of(batch.keys)
        cdef Items rows = items_of(batch.values)
        cdef uint64_t end = 0
        cdef size_t index, size
        cdef Stored stored
        for index in range(keys.count):
            key = item(&keys, index)
            row = item(&rows, index)
            if is_replaced:
                size = byte_at(key, 0)
                end = big_endian(key, 1, size) >> FLAG_BITS
                key = rest(key, 1 + size)
            if not decode_row(row, &stored) or not equals(stored.key, key):
                return "damage"
            if not stored.mod or (is_replaced and end <= stored.mod):
                return "damage"
            if stored.mod > self.flushed:
                continue
            if reason := self.add(self.sum_of(key, stored.mod, end, row)):
                return reason
        return None

    cdef Sum sum_of(self, Span key, uint64_t main, uint64_t end, Span row) except *:
        """Apply the rule of ``hashing.hash_page`` to a row."""
        if not 0 < end <= self.flushed:
            end = self.unflushed.get(bytes_of(key), 0) if self.unflushed else 0
        cdef bint is_live = not end or end > self.bound
        self.has_live_row |= is_live
        if not key.size:
            row = part(row, 0, 0)  # The empty row of a restore's revision bump.
        # A CRC is inverted before and after each use, so this one starts from zero.
        cdef uint32_t term = ~crc32c(UINT32_MAX, row)
        cdef bint is_hashed = is_live or main >= self.first_uncompacted
        return Sum(tag_of(key, main), term, row.size if is_hashed else NOT_HASHED)

    cdef str add(self, Sum new):
        cdef Sum* slot = self.slot_of(new.tag)
        if slot.tag:
            # A row that was replaced during the scans is read twice.
            is_same = slot.term == new.term and slot.size == new.size
            return None if is_same else "collision"
        if not self.room:
            return "damage"
        self.room -= 1
        self.unused_rows += new.size != NOT_HASHED
        slot[0] = new
        return None

    cdef Sum* slot_of(self, uint64_t tag) noexcept:
        cdef uint64_t mixer = 0x9E3779B97F4A7C15ULL  # 2**64 / the golden ratio
        cdef uint64_t code = tag * mixer >> HALF_TAG_BITS
        # This scales the code to the table without a division.
        cdef size_t index = code * self.capacity >> HALF_TAG_BITS
        while self.slots[index].tag and self.slots[index].tag != tag:
            index = index + 1 if index + 1 < self.capacity else 0
        return &self.slots[index]

    def add_changes(self, batch, start, stop):
        """Hash the changes of a batch of CHANGES from ``start`` on, before ``stop``."""
        cdef Items keys = items_of(batch.keys)
        cdef Items values = items_of(batch.values)
        cdef Position first = Position(start[0], start[1])
        cdef Position end = Position(stop[0], stop[1])
        cdef size_t count = 0
        cdef size_t index
        cdef Change* changes = <Change*>calloc(keys.count + 1, sizeof(Change))
        if changes == NULL:
            raise MemoryError
        try:
            for index in range(keys.count):
                row = Row(item(&keys, index), item(&values, index))
                if not decode_change(row, &changes[count]):
                    return "damage"
                at = changes[count].at
                count += is_before(at, end) and not is_before(at, first)
            qsort(changes, count, sizeof(Change), by_position)
            for index in range(count):
                if index and not is_before(changes[index - 1].at, changes[index].at):
                    return "damage"
                if not self.hash_change(&changes[index]):
                    return "damage"
        finally:
            free(changes)
        return None

    cdef bint hash_change(self, const Change* change) except -1:
        """Return False if a put has no row."""
        if change.is_deletion:
            if change.at.main >= self.first_uncompacted:
                self.hash_log_key(change)
                self.hash_tombstone(change.key)
            return True
        cdef Sum* found = self.slot_of(tag_of(change.key, change.at.main))
        if not found.tag:
            return False
        if found.size != NOT_HASHED:
            self.hash_log_key(change)
            self.crc = with_zeros(self.crc, found.size) ^ found.term
            self.unused_rows -= 1
        return True

    cdef void hash_log_key(self, const Change* change) noexcept:
        cdef uint8_t log_key[LOG_KEY_BYTES + 1]
        cdef size_t size = LOG_KEY_BYTES + change.is_deletion
        cdef Writer writer = Writer(&log_key[0], size, False)
        put_log_key(&writer, change.at.main, change.at.sub, change.is_deletion)
        self.crc = crc32c(self.crc, Span(&log_key[0], size))

    cdef int hash_tombstone(self, Span key) except -1:
        if not key.size:
            return 0
        self.tombstone.size = 0
        cdef Writer writer = extend(&self.tombstone, field_size(key.size))
        put_field(&writer, KV_KEY, key)
        if self.tombstone.has_failed:
            raise MemoryError
        self.crc = crc32c(self.crc, contents(&self.tombstone))
        return 0


cdef inline uint64_t tag_of(Span key, uint64_t main) noexcept:
    cdef uint64_t rotated = main << HALF_TAG_BITS | main >> HALF_TAG_BITS
    return rotated ^ crc32c(0, key) or 1


cdef uint32_t with_zeros(uint32_t crc, size_t count) noexcept:
    cdef Span zeros = span_of(ZEROS)
    while count > zeros.size:
        crc = crc32c(crc, zeros)
        count -= zeros.size
    return crc32c(crc, part(zeros, 0, count))


cdef int by_position(const void* a, const void* b) noexcept nogil:
    cdef Position first = (<const Change*>a).at
    cdef Position second = (<const Change*>b).at
    return is_before(second, first) - is_before(first, second)


cdef inline bint is_before(Position a, Position b) noexcept nogil:
    return a.main < b.main or (a.main == b.main and a.sub < b.sub)
