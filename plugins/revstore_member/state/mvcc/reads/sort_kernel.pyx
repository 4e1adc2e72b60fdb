"""Sorts and merges batches of rows; see ``sorter``. Sorting runs without the GIL."""

from libc.stdlib cimport calloc, free, qsort

from revstore.common.spans cimport Span, byte_at, compare, equals, part, prefetch
from revstore_member.state.mvcc.rows.builders cimport (
    Builder, add_item, begin_column, end_column
)
from revstore_member.state.mvcc.rows.columns cimport Items, item, items_of

from revstore_member.state.mvcc.bulk.batches import Column, RowBatch

cdef enum:
    # One digit for each value of a byte, after one for a key that has ended.
    DIGITS = 257
    RADIX_ROWS_MIN = 24
    # Each level takes stack space, and keys can be chosen to need thousands.
    RADIX_LEVELS_MAX = 16
    PREFETCH_ROWS = 8
    PREFETCH_BYTES = 512

cdef struct Row:
    Span key, value

cdef struct Cursor:
    Row row
    Items keys, values
    size_t next, run


cdef class Sort:
    """The rows of a list of batches, in order.

    Python: ``sorter._sort``.
    """

    cdef tuple batches  # Keeps the rows' bytes alive.
    cdef Row* rows
    cdef size_t count, taken, rows_max, bytes_max

    def __cinit__(self, list batches, size_t rows_max, size_t bytes_max):
        cdef Items keys, values
        cdef size_t total = 0
        cdef size_t index
        self.batches = tuple(batches)
        self.rows_max = rows_max
        self.bytes_max = bytes_max
        for batch in self.batches:
            total += items_of(batch.keys).count
        # The second half is the sort's spare room.
        self.rows = <Row*>allocate(2 * total, sizeof(Row))
        for batch in self.batches:
            keys = items_of(batch.keys)
            values = items_of(batch.values)
            for index in range(keys.count):
                self.rows[self.count] = Row(item(&keys, index), item(&values, index))
                self.count += 1
        with nogil:
            radix_sort(self.rows, &self.rows[total], total, 0, 0)

    def __dealloc__(self):
        free(self.rows)

    def next_batch(self):
        """Return the next rows, or None at the end."""
        cdef size_t first = self.taken
        cdef size_t size = 0
        cdef size_t stop = min(self.count, first + self.rows_max)
        while self.taken < stop and size < self.bytes_max:
            size += self.rows[self.taken].key.size + self.rows[self.taken].value.size
            self.taken += 1
        return gather(&self.rows[first], self.taken - first)


cdef class Merge:
    """The rows of several iterators over sorted batches, in order.

    Python: ``sorter._merge``.
    """

    cdef list runs
    cdef list batches  # Each run's current batch.
    cdef Cursor* cursors
    cdef Cursor** heap
    cdef Row* rows
    cdef size_t count, rows_max, bytes_max

    def __cinit__(self, list runs, size_t rows_max, size_t bytes_max):
        cdef size_t index
        self.runs = list(runs)
        self.batches = [None] * len(runs)
        self.rows_max = rows_max
        self.bytes_max = bytes_max
        self.cursors = <Cursor*>allocate(len(runs), sizeof(Cursor))
        self.heap = <Cursor**>allocate(len(runs), sizeof(Cursor*))
        self.rows = <Row*>allocate(rows_max, sizeof(Row))
        for index in range(<size_t>len(runs)):
            self.cursors[index].run = index
            if self.advance(&self.cursors[index], []):
                self.heap[self.count] = &self.cursors[index]
                self.count += 1
        for index in reversed(range(self.count)):
            sift_down(self.heap, self.count, index)

    def __dealloc__(self):
        free(self.cursors)
        free(self.heap)
        free(self.rows)

    def next_batch(self):
        """Return the next rows, or None at the end."""
        cdef list exhausted = []  # Batches that ``rows`` may still point into.
        cdef size_t taken = 0
        cdef size_t size = 0
        while self.count and taken < self.rows_max and size < self.bytes_max:
            self.rows[taken] = self.heap[0].row
            size += self.rows[taken].key.size + self.rows[taken].value.size
            taken += 1
            if not self.advance(self.heap[0], exhausted):
                self.count -= 1
                self.heap[0] = self.heap[self.count]
            sift_down(self.heap, self.count, 0)
        return gather(self.rows, taken)

    cdef bint advance(self, Cursor* cursor, list exhausted) except -1:
        """Move to a run's next row; return False if there is none."""
        while cursor.next == cursor.keys.count:
            batch = next(self.runs[cursor.run], None)
            if batch is None:
                return False
            cursor.keys = items_of(batch.keys)
            cursor.values = items_of(batch.values)
            cursor.next = 0
            exhausted.append(self.batches[cursor.run])
            self.batches[cursor.run] = batch
        cursor.row = Row(
            item(&cursor.keys, cursor.next), item(&cursor.values, cursor.next)
        )
        cursor.next += 1
        return True


cdef void* allocate(size_t count, size_t size) except NULL:
    cdef void* memory = calloc(count + 1, size)
    if memory == NULL:
        raise MemoryError
    return memory


cdef object gather(const Row* rows, size_t count):
    """Copy rows into a batch, or return None if there are none."""
    cdef Builder keys, values
    cdef Row ahead
    cdef size_t key_bytes = 0
    cdef size_t value_bytes = 0
    cdef size_t index
    if not count:
        return None
    for index in range(count):
        key_bytes += rows[index].key.size
        value_bytes += rows[index].value.size
    key_buffers = begin_column(&keys, count, key_bytes)
    value_buffers = begin_column(&values, count, value_bytes)
    for index in range(count):
        ahead = rows[min(index + PREFETCH_ROWS, count - 1)]
        prefetch(part(ahead.key, 0, min(ahead.key.size, <size_t>PREFETCH_BYTES)))
        prefetch(part(ahead.value, 0, min(ahead.value.size, <size_t>PREFETCH_BYTES)))
        add_item(&keys, rows[index].key)
        add_item(&values, rows[index].value)
    return RowBatch(
        Column(*end_column(&keys, key_buffers)),
        Column(*end_column(&values, value_buffers)),
    )


cdef int row_order(const void* a, const void* b) noexcept nogil:
    cdef int order = compare((<const Row*>a).key, (<const Row*>b).key)
    return order if order else compare((<const Row*>a).value, (<const Row*>b).value)


cdef void sift_down(Cursor** heap, size_t count, size_t parent) noexcept nogil:
    cdef size_t child = 2 * parent + 1
    while child < count:
        if child + 1 < count and row_order(&heap[child + 1].row, &heap[child].row) < 0:
            child += 1
        if row_order(&heap[parent].row, &heap[child].row) <= 0:
            return
        heap[parent], heap[child] = heap[child], heap[parent]
        parent = child
        child = 2 * parent + 1


cdef void radix_sort(
    Row* rows, Row* spare, size_t count, size_t depth, size_t level
) noexcept nogil:
    """Sort rows whose keys have their first ``depth`` bytes in common."""
    cdef size_t[DIGITS] ends
    cdef size_t digit, start
    if count < RADIX_ROWS_MIN:
        insertion_sort(rows, count)
    elif level == RADIX_LEVELS_MAX:
        qsort(rows, count, sizeof(Row), row_order)
    else:
        depth = shared_bytes(rows, count, depth)
        distribute(rows, spare, count, depth, ends)
        qsort(rows, ends[0], sizeof(Row), row_order)  # These keys are equal.
        for digit in range(1, DIGITS):
            start = ends[digit - 1]
            if ends[digit] - start > 1:
                radix_sort(
                    &rows[start], spare, ends[digit] - start, depth + 1, level + 1
                )


cdef void insertion_sort(Row* rows, size_t count) noexcept nogil:
    cdef size_t index, place
    cdef Row row
    for index in range(1, count):
        row = rows[index]
        place = index
        while place and row_order(&row, &rows[place - 1]) < 0:
            rows[place] = rows[place - 1]
            place -= 1
        rows[place] = row


cdef size_t shared_bytes(const Row* rows, size_t count, size_t known) noexcept nogil:
    """Return the length of the keys' common prefix, which is at least ``known``."""
    cdef Span first = rows[0].key
    cdef Span key
    cdef size_t shared = first.size
    cdef size_t index
    for index in range(1, count):
        key = rows[index].key
        shared = min(shared, key.size)
        if not equals(part(first, 0, shared), part(key, 0, shared)):
            shared = 0
            while byte_at(first, shared) == byte_at(key, shared):
                shared += 1
        if shared == known:
            break
    return shared


cdef inline size_t digit_of(Span key, size_t depth) noexcept nogil:
    return byte_at(key, depth) + 1 if depth < key.size else 0


cdef void distribute(
    Row* rows, Row* spare, size_t count, size_t depth, size_t* ends
) noexcept nogil:
    """Order rows by one digit, and set where the rows of each digit end."""
    cdef size_t start = 0
    cdef size_t index, digit, size
    for digit in range(DIGITS):
        ends[digit] = 0
    for index in range(count):
        spare[index] = rows[index]
        ends[digit_of(rows[index].key, depth)] += 1
    for digit in range(DIGITS):
        size = ends[digit]
        ends[digit] = start
        start += size
    for index in range(count):
        digit = digit_of(spare[index].key, depth)
        rows[ends[digit]] = spare[index]
        ends[digit] += 1
