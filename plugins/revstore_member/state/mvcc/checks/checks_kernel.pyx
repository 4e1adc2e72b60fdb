"""Verifies the rows that an engine returns or lends; see ``checked_view``.

While rows are borrowed, nothing allocates a container, which could run a destructor
that closes the backend.
"""

from cpython.buffer cimport PyBuffer_Release
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from revstore.common.spans cimport (
    Span, Writer, blank, borrow, bytes_of, compare, crc32c, equals, finish, is_missing,
    little_endian, missing, put_little_endian, put_span, span_of, written_since,
)
from revstore.common.trees cimport (
    DOUBT, FIND_KEYS_MAX, FOUND, PLACE_BYTES, Outcome, TreeCalls, calls_of,
    has_declined, reason_of,
)
from revstore_member.state.mvcc.rows.columns cimport (
    DATA_BYTES_MAX, OFFSET_BYTES, ColumnWriter, Items, add_item, column_fields,
    empty_column, free_column, item, items_of,
)
from revstore_member.state.mvcc.rows.runs cimport (
    CHECKSUM_BYTES, Row, Run, advance, begin, is_below, is_intact, length, row_at,
    successor, unsealed,
)

cdef enum:
    # Beyond this size, the key filter proves a miss more cheaply than its neighbors.
    NEIGHBOR_BYTES_MAX = 1024
    RUN_ROWS = 128
    END_ROWS = 2  # A count verifies this many rows at the end of its run.
    RESULT_BYTES = 8  # For each key of ``find_checksums``.
    # Instead of a checksum.
    ABSENT = -1
    UNCONFIRMED = -2

cdef struct Batch:
    ColumnWriter keys, values
    size_t rows_left, bytes_max


def split(pairs, uint32_t seed, bytes lo, bytes hi):
    """Verify a forward scan's chunk; return its keys and its values.

    Python: ``checked_view.CheckedView._split``.
    """
    cdef list keys = []
    cdef list values = []
    cdef bytes last = lo
    cdef bytes key, value
    cdef Row row
    for pair in pairs:
        key, value = pair
        row = Row(span_of(key), span_of(value))
        if not is_intact(row, seed):
            return "damage"
        # Only the first key may equal ``lo``.
        if compare(row.key, span_of(last)) < (len(keys) > 0):
            return "damage"
        keys.append(key)
        values.append(bytes_of(unsealed(row.value, seed)) if seed else value)
        last = key
    if not is_below(span_of(last), span_of(hi)):
        return "damage"
    return keys, values


def check_order(pairs, bytes lo, bytes hi):
    """Return None if a chunk is a list of tuples whose keys ascend within bounds.

    Python: ``checked_view._check_order``.
    """
    cdef Span last = span_of(lo)
    cdef Span key
    cdef int order_min = 0
    if type(pairs) is not list:
        return "unusual"
    for pair in pairs:
        key = span_of((<tuple>pair)[0]) if type(pair) is tuple else missing()
        if is_missing(key) or compare(key, last) < order_min:
            return "damage"
        last = key
        order_min = 1
    return None if is_below(last, span_of(hi)) else "damage"


def scan(
    size_t bytes_max, uint32_t seed, list starts, bytes hi, size_t limit,
    data, list runs,
):
    """Return the keys and values of all lent rows but the last, and a resume key.

    Also returns the sum of their checksums, if they are sealed.

    Python: ``checked_view.CheckedView._scan_engine``.
    """
    cdef list keys = []
    cdef list values = []
    cdef bytes lo = starts[0]
    cdef bytes places = runs[0]
    cdef bytes resume = None
    cdef size_t size = 0
    cdef uint64_t checksum_sum = 0
    cdef Py_buffer view
    cdef Run run
    run.places = span_of(places)
    run.hi = span_of(hi)
    run.seed = seed
    run.data = borrow(data, &view)
    try:
        if not begin(&run, span_of(lo), limit):
            return "damage"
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
                return "damage"
    finally:
        PyBuffer_Release(&view)
    return keys, values, resume, checksum_sum


def count(uint32_t seed, list starts, bytes hi, size_t limit, data, list runs):
    """Count all lent rows but the last; also return a resume key.

    Verifies the order of all keys, and the two rows at each end.

    Python: ``checked_view.CheckedView.count_some``.
    """
    cdef bytes lo = starts[0]
    cdef bytes places = runs[0]
    cdef bytes resume = None
    cdef size_t first
    cdef Span key
    cdef Py_buffer view
    cdef Run run
    run.places = span_of(places)
    run.hi = span_of(hi)
    run.seed = seed
    run.data = borrow(data, &view)
    try:
        if not begin(&run, span_of(lo), limit):
            return "damage"
        first = run.index
        while not is_missing(run.row.key) and run.index + 1 < run.stop:
            # Between the ends, a damaged key is out of order or leaves the count as is.
            if run.index + 1 + END_ROWS < length(&run):
                key = row_at(&run, run.index + 1).key
                if compare(key, run.row.key) <= 0 or not is_below(key, run.hi):
                    return "damage"
                run.index += 1
                run.row.key = key
                continue
            key = run.row.key
            if not advance(&run):
                return "damage"
        if run.index > first and not is_missing(run.row.key):
            resume = successor(key)
    finally:
        PyBuffer_Release(&view)
    return run.index - first, resume


def look_up(uint32_t seed, list keys, bytes hi, size_t limit, data, list runs):
    """Return the keys' values, and the missing keys that still need proof.

    Python: ``checked_view.CheckedView.get_many``.
    """
    cdef list values = []
    cdef list unconfirmed = []
    cdef bytes key, places
    cdef Row first, last
    cdef Py_ssize_t index
    cdef Py_buffer view
    cdef Run run
    run.hi = missing()
    run.seed = seed
    run.data = borrow(data, &view)
    try:
        for index in range(len(keys)):
            key = keys[index]
            places = runs[index]
            run.places = span_of(places)
            first = row_at(&run, 0)
            last = row_at(&run, 1)
            if (
                max(first.value.size, last.value.size) > NEIGHBOR_BYTES_MAX
                and not equals(first.key, span_of(key))
                and not equals(last.key, span_of(key))
            ):
                unconfirmed.append(key)
                values.append(None)
            elif not begin(&run, span_of(key), limit):
                return "damage"
            elif equals(run.row.key, span_of(key)):
                values.append(bytes_of(run.row.value))
            else:
                values.append(None)
    finally:
        PyBuffer_Release(&view)
    return values, unconfirmed


# ----- batches; see ``batches``. Those that read a lent tree do so without the GIL.

def read_batch(
    bytes lo, bytes hi, size_t rows, size_t bytes_max, list seeds, data, list trees
):
    """Return the fields of the key column and of the value column.

    Python: ``batches.read_batch``.
    """
    cdef TreeCalls* tree = calls_of(trees[0])
    cdef Span start = span_of(lo)
    cdef Outcome outcome
    cdef Py_buffer view
    cdef Run run
    run.hi = span_of(hi)
    run.seed = seeds[0]
    run.data = borrow(data, &view)
    cdef Batch batch = Batch(empty_column(), empty_column(), rows, bytes_max)
    with nogil:
        outcome = fill_batch(&batch, tree, &run, start)
    PyBuffer_Release(&view)
    try:
        if has_declined(outcome):
            return reason_of(outcome)
        return column_fields(&batch.keys), column_fields(&batch.values)
    finally:
        free_column(&batch.keys)
        free_column(&batch.values)


cdef Outcome fill_batch(
    Batch* batch, TreeCalls* tree, Run* run, Span start
) noexcept nogil:
    """Copy rows in short runs, while their pages are still in the processor's cache."""
    # A run also has the row before it and the row after it.
    cdef uint8_t places[(RUN_ROWS + 2) * PLACE_BYTES]
    cdef Writer empty = Writer(&places[0], sizeof(places), False)
    cdef Writer writer
    cdef Outcome outcome
    cdef size_t limit
    while not is_full(batch) and not is_missing(start):
        # The last row of a run is the first of the next.
        limit = min(batch.rows_left, <size_t>RUN_ROWS) + 1
        writer = empty
        outcome = tree.locate(tree.tree, run.data, start, run.hi, limit, &writer)
        if has_declined(outcome):
            return outcome
        run.places = written_since(&writer, empty)
        if not begin(run, start, limit):
            return DOUBT
        while not is_full(batch) and not is_missing(run.row.key):
            if run.index + 1 >= run.stop:
                break
            add_item(&batch.keys, run.row.key)
            add_item(&batch.values, run.row.value)
            batch.rows_left -= 1
            if not advance(run):
                return DOUBT
        start = run.row.key
    return FOUND


cdef inline bint is_full(const Batch* batch) noexcept nogil:
    cdef size_t size = batch.keys.data.size + batch.values.data.size
    return not batch.rows_left or size >= batch.bytes_max


def find_checksums(column, list seeds, data, list trees):
    """Verify the rows with these keys; return their checksums, then their values' size.

    All are native 64-bit integers; a missing key has ``ABSENT`` or ``UNCONFIRMED``.

    Python: ``batches.find_checksums``.
    """
    cdef TreeCalls* tree = calls_of(trees[0])
    cdef Items keys = items_of(column)
    cdef uint32_t seed = seeds[0]
    cdef Outcome outcome = FOUND
    cdef size_t first = 0
    cdef Writer writer
    cdef Py_buffer view
    cdef uint64_t value_bytes = 0
    checksums = blank(RESULT_BYTES * (keys.count + 1), &writer)
    cdef Span file = borrow(data, &view)
    with nogil:
        while first < keys.count and outcome == FOUND:
            outcome = put_checksums(
                &writer, &value_bytes, tree, file, &keys, first, seed
            )
            first += FIND_KEYS_MAX
    PyBuffer_Release(&view)
    if outcome != FOUND:
        return reason_of(outcome)
    put_little_endian(&writer, value_bytes, RESULT_BYTES)
    finish(&writer)
    return checksums


cdef Outcome put_checksums(
    Writer* writer, uint64_t* value_bytes, TreeCalls* tree, Span file,
    const Items* column, size_t first, uint32_t seed,
) noexcept nogil:
    cdef Span keys[FIND_KEYS_MAX]
    cdef Span values[FIND_KEYS_MAX]
    cdef size_t count = min(column.count - first, <size_t>FIND_KEYS_MAX)
    cdef size_t index
    cdef uint64_t checksum
    cdef bint is_proven
    for index in range(count):
        keys[index] = item(column, first + index)
    cdef Outcome outcome = tree.find(tree.tree, file, keys, count, values)
    if outcome != FOUND:
        return outcome
    for index in range(count):
        value = values[index]
        if is_missing(value):
            is_proven = is_absent(tree, file, keys[index], seed)
            checksum = <uint64_t>(ABSENT if is_proven else UNCONFIRMED)
        elif is_intact(Row(keys[index], value), seed):
            checksum = little_endian(value, value.size - CHECKSUM_BYTES, CHECKSUM_BYTES)
            value_bytes[0] += value.size - CHECKSUM_BYTES
        else:
            return DOUBT
        put_little_endian(writer, checksum, RESULT_BYTES)
    return FOUND


cdef bint is_absent(TreeCalls* tree, Span file, Span key, uint32_t seed) noexcept nogil:
    """Return whether its neighbors prove that a key has no row, as in ``look_up``."""
    cdef uint8_t places[2 * PLACE_BYTES]
    cdef Writer empty = Writer(&places[0], sizeof(places), False)
    cdef Writer writer = empty
    cdef Run run
    if has_declined(tree.locate(tree.tree, file, key, missing(), 1, &writer)):
        return False
    run.data = file
    run.places = written_since(&writer, empty)
    run.hi = missing()
    run.seed = seed
    if max(row_at(&run, 0).value.size, row_at(&run, 1).value.size) > NEIGHBOR_BYTES_MAX:
        return False
    return begin(&run, key, 1) and not equals(run.row.key, key)


def pack(items):
    """Return the fields of the column of these items.

    Python: ``batches.Column.of``.
    """
    cdef Writer ends, rows
    cdef size_t size = total_size(items)
    cdef size_t end = 0
    if size > DATA_BYTES_MAX:
        raise MemoryError
    # With exact sizes, nothing is copied twice, and no memory is touched in vain.
    offsets = blank((len(items) + 1) * OFFSET_BYTES, &ends)
    data = blank(size, &rows)
    put_little_endian(&ends, 0, OFFSET_BYTES)
    for each in items:
        row = span_of(<bytes?>each)
        put_span(&rows, row)
        end += row.size
        put_little_endian(&ends, end, OFFSET_BYTES)
    finish(&ends)
    finish(&rows)
    return offsets, data


def total_size(items):
    """Python: ``batches._total_size``."""
    cdef size_t size = 0
    for each in items:
        size += span_of(<bytes?>each).size
    return size


def sum_checksums(batch, uint32_t seed, uint32_t mask):
    """Return the sum of the checksums of a batch's rows.

    Python: ``batches.add_to_tally``.
    """
    cdef Items keys = items_of(batch.keys)
    cdef Items values = items_of(batch.values)
    cdef uint64_t total = 0
    cdef size_t index
    for index in range(keys.count):
        total += crc32c(crc32c(seed, item(&keys, index)), item(&values, index)) ^ mask
    return total


def extend_crc(batch, uint32_t crc):
    """Continue a CRC with the key and the value of each row.

    Python: ``batches.RowBatch.extend_crc``.
    """
    cdef Items keys = items_of(batch.keys)
    cdef Items values = items_of(batch.values)
    cdef size_t index
    for index in range(keys.count):
        crc = crc32c(crc32c(crc, item(&keys, index)), item(&values, index))
    return crc
