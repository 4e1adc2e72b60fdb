"""Walks and checks mapped pages without an object per row; see ``page_map``.

It also removes the ``padding`` of rows that LMDB returns.
The functions on single pages are in ``page_access.pxd``.

Invariants:

1. The nodes of a *checked* page fill it exactly, and each has one pointer.
2. Every page on the way to a row is checked and sorted, and every leaf lies within the
   bounds that its parents give it. A lookup of one row skips the order of leaves, and
   all checks if it finds its key: the row proves itself.
3. The map is borrowed only during a call, and a borrowed ``PageMap`` cannot be closed.
   Nothing allocates a container meanwhile, which could run a destructor.
4. The view's lock keeps other threads away from a ``Tree``, with or without the GIL.
"""

cimport cython
from cpython.buffer cimport PyBuffer_Release
from libc.stdint cimport uint8_t, uint64_t

from revstore.common.spans cimport (
    Span, Writer, blank, borrow, bytes_of, compare, crc32c, equals, is_missing,
    little_endian, missing, part, prefetch, put_little_endian, put_span, rest, span_of,
    written_since,
)
from revstore.common.trees cimport (
    AT_END, DOUBT, FIND_KEYS_MAX, FOUND, LONG_KEY, PLACE_BYTES, PLACE_FIELD_BYTES,
    Outcome, TreeCalls, capsule_of,
)
from revstore_lmdb.page_access cimport (
    BIG_VALUE, BOUNDS_BYTES, BRANCH, DEPTH_MAX, FLAGS_BACK, LEAF, LOWER_BACK,
    META_PAGES, NODE_BYTES, NODE_FLAGS_AT, NODE_SIZE_BYTES, NUMBER_BYTES,
    OLD_HEADER_BYTES, OVERFLOW, PAGE_BYTES_MAX, TRANSACTION_AT, UPPER_SHIFT, Layout,
    Page, child_at, is_sorted, is_tiled, key_at, leads_to, open_page, pointer_at,
    search, search_together, value_start, word_at,
)

cdef enum:
    DIRECT_BYTES_MAX = 510  # As in ``long_keys``.
    RUN_ROWS_MAX = 1 << 20
    UNLOCKED_PAGES_MIN = 16
    REMEMBERED_BRANCHES = 1024
    # A fingerprint: a page's number, its CRC, and a 1 that tells it from an empty slot.
    FINGERPRINT_NUMBER_SHIFT = 33
    FINGERPRINT_CRC_SHIFT = 1
    PREFETCH_HEAD_BYTES = 128
    PREFETCH_VALUE_BYTES_MAX = 512
    PREFETCH_FAR_LEAF = 4
    PREFETCH_NEAR_LEAF = 2


@cython.final
cdef class Tree:
    """One database in one read transaction."""

    cdef Layout layout
    cdef uint64_t root, file_bytes, transaction
    cdef int depth
    cdef bytes padding_owner
    cdef Span padding, file
    cdef bint is_lookup
    cdef bint checks_overflow  # Costs a page for each large value, so a count omits it.
    cdef TreeCalls calls
    cdef readonly object capsule  # See ``trees.pxd``; valid as long as this object.
    cdef Page path[DEPTH_MAX]
    cdef uint64_t checked[REMEMBERED_BRANCHES]  # The fingerprints of checked branches.

    def __cinit__(
        self, Layout layout, uint64_t file_bytes, uint64_t root, int depth,
        bytes padding not None, uint64_t transaction,
    ):
        if not 0 <= depth <= DEPTH_MAX or not 0 < layout.page_bytes <= PAGE_BYTES_MAX:
            raise ValueError("invalid depth or page size")
        self.layout = layout
        self.file_bytes = file_bytes
        self.root = root
        self.depth = depth
        self.transaction = transaction
        self.padding_owner = padding
        self.padding = span_of(padding)
        self.calls = TreeCalls(<void*>self, find_in_tree, locate_in_tree)
        self.capsule = capsule_of(&self.calls)

    def locate(self, data, list starts, bytes hi, size_t limit):
        """Return the runs of ``Snapshot.lend_rows``, or the reason to decline.

        Python: ``tree_check.TreeCheck.confirm``.
        """
        cdef Py_buffer view
        cdef Writer empty, writer
        cdef Outcome outcome
        cdef list runs = []
        cdef Py_ssize_t index
        if not 0 < limit <= RUN_ROWS_MAX:
            return "limit"
        # One more place for the row before the range. ``_scratch`` owns the bytes.
        _scratch = blank((limit + 1) * PLACE_BYTES, &empty)
        self.begin(borrow(data, &view), limit == 1, False)
        try:
            for index, start in enumerate(starts):
                if len(starts) > 1 and not index % FIND_KEYS_MAX:
                    self.prefetch_paths(starts, index)
                writer = empty
                outcome = self.write_run(&writer, span_of(start), span_of(hi), limit)
                if outcome == LONG_KEY:
                    return "long_key"
                if outcome == DOUBT or writer.has_overflowed:
                    return "damage"
                runs.append(bytes_of(written_since(&writer, empty)))
            return runs
        finally:
            self.file = missing()
            PyBuffer_Release(&view)

    cdef int prefetch_paths(self, list starts, Py_ssize_t first) except -1:
        """Load the next keys' pages into the processor's cache together."""
        cdef Span keys[FIND_KEYS_MAX]
        cdef Span values[FIND_KEYS_MAX]
        cdef Py_ssize_t count = min(len(starts) - first, FIND_KEYS_MAX)
        cdef Py_ssize_t index
        for index in range(count):
            keys[index] = span_of(starts[first + index])
        self.find(keys, count, values)  # ``write_run`` meets any obstacle again.
        return 0

    def count(self, data, bytes lo not None, bytes hi):
        """Return the number of stored keys with lo <= key < hi, or a reason to decline.

        Python: ``tree_check.TreeCheck._count``.
        """
        cdef Py_buffer view
        cdef size_t rows = 0
        self.begin(borrow(data, &view), False, False)
        cdef Outcome outcome = self.count_rows(span_of(lo), span_of(hi), &rows)
        self.file = missing()
        PyBuffer_Release(&view)
        return "damage" if outcome == DOUBT else rows

    cdef Outcome count_rows(self, Span lo, Span hi, size_t* rows) noexcept nogil:
        if not self.depth:
            return AT_END
        if not self.descend(lo) or not self.check_path():
            return DOUBT
        cdef Page* leaf = &self.path[self.depth - 1]
        # The row before the range proves that no damaged separator has skipped any.
        cdef Outcome outcome = self.step(-1)
        if outcome == FOUND:
            if compare(key_at(leaf, leaf.index), lo) >= 0:
                return DOUBT
            outcome = self.step(1)
        elif outcome == AT_END:
            outcome = FOUND
        while outcome == FOUND:
            if not is_missing(hi) and compare(key_at(leaf, leaf.index), hi) >= 0:
                break
            rows[0] += 1
            outcome = self.step(1)
        return outcome

    cdef void begin(
        self, Span file, bint is_lookup, bint checks_overflow
    ) noexcept nogil:
        self.file = part(file, 0, min(file.size, self.file_bytes))
        self.is_lookup = is_lookup
        self.checks_overflow = checks_overflow

    cdef Outcome find(
        self, const Span* keys, size_t count, Span* values
    ) noexcept nogil:
        """Descend for all keys level by level, so that their cache misses overlap."""
        cdef uint8_t buffer[FIND_KEYS_MAX * DIRECT_BYTES_MAX]
        cdef Writer writer = Writer(&buffer[0], sizeof(buffer), False)
        cdef Span stored[FIND_KEYS_MAX]
        cdef Page pages[FIND_KEYS_MAX]
        cdef size_t index, key_bytes
        cdef int level
        if count > FIND_KEYS_MAX:
            return DOUBT
        for index in range(count):
            key_bytes = keys[index].size
            if not key_bytes or self.padding.size + key_bytes > DIRECT_BYTES_MAX:
                return LONG_KEY
            before = writer
            put_span(&writer, self.padding)
            put_span(&writer, keys[index])
            stored[index] = written_since(&writer, before)
            pages[index].number = self.root
            values[index] = missing()
        for level in range(self.depth):
            for index in range(count):
                page = &pages[index]
                if index and page.number == pages[index - 1].number:
                    page[0] = pages[index - 1]
                elif not self.open(page.number, level, page):
                    return DOUBT
            search_together(pages, stored, count)
            if level < self.depth - 1:
                self.choose_children(pages, count)
        for index in range(count if self.depth else 0):
            values[index] = self.value_in(&pages[index], stored[index])
        return FOUND

    cdef void choose_children(self, Page* pages, size_t count) noexcept nogil:
        """Replace the number of each branch with that of its current child."""
        cdef uint64_t offset
        cdef size_t index
        for index in range(count):
            page = &pages[index]
            page.number = child_at(page, page.index)
            offset = page.number * self.layout.page_bytes
            prefetch(part(self.file, offset, PREFETCH_HEAD_BYTES))

    cdef Span value_in(self, Page* leaf, Span key) noexcept nogil:
        cdef uint64_t offset
        if not equals(key_at(leaf, leaf.index), key):
            return missing()
        cdef Span value = self.value_at(leaf, &offset)
        prefetch(part(value, 0, min(value.size, <size_t>PREFETCH_VALUE_BYTES_MAX)))
        return value

    cdef Outcome write_run(
        self, Writer* writer, Span start, Span hi, size_t limit
    ) noexcept nogil:
        """Write the places of the row before ``start`` and of those from there on."""
        cdef uint8_t buffer[DIRECT_BYTES_MAX]
        cdef Writer empty = Writer(&buffer[0], DIRECT_BYTES_MAX, False)
        cdef Writer stored = empty
        cdef Span padding = self.padding
        put_span(&stored, padding)
        put_span(&stored, start)
        if not start.size or stored.has_overflowed:
            return LONG_KEY
        start = written_since(&stored, empty)
        if not self.depth:
            return AT_END
        if not self.descend(start):
            return DOUBT
        cdef Page* leaf = &self.path[self.depth - 1]
        cdef bint is_exact = (
            leaf.index < leaf.count and equals(key_at(leaf, leaf.index), start)
        )
        if not (is_exact and self.is_lookup) and not self.check_path():
            return DOUBT
        # Unless ``start`` has a row, the row before it proves that none was skipped.
        cdef Outcome outcome = AT_END if is_exact else self.step(-1)
        if outcome == FOUND:
            # After a damaged separator, this row would pass for the first of the range.
            if compare(key_at(leaf, leaf.index), start) >= 0:
                return DOUBT
            outcome = self.write_place(writer, padding)
            if outcome == FOUND:
                outcome = self.step(1)
        elif outcome == AT_END:
            outcome = FOUND
        while outcome == FOUND:
            outcome = self.write_place(writer, padding)
            limit -= 1
            if outcome != FOUND or not limit:
                break
            # The first row after the range is included, as proof that it has ended.
            if not is_missing(hi):
                if compare(rest(key_at(leaf, leaf.index), padding.size), hi) >= 0:
                    break
            outcome = self.step(1)
        return outcome

    cdef bint descend(self, Span key) noexcept nogil:
        """Find a key's place, which may be after the last node of its leaf."""
        cdef uint64_t number = self.root
        cdef Page* page
        cdef int level
        for level in range(self.depth):
            page = &self.path[level]
            if not self.open(number, level, page):
                return False
            if level == self.depth - 1:
                page.index = search(page, key, 0, False)
            else:
                # The first node of a branch has no key.
                page.index = search(page, key, 1, True) - 1
                number = child_at(page, page.index)
        return True

    cdef Outcome step(self, int by) noexcept nogil:
        """Move to the next or the previous row; at either end, stay."""
        cdef int level = self.depth - 1
        cdef Page* page
        while level >= 0:
            if 0 <= self.path[level].index + by < self.path[level].count:
                break
            level -= 1
        if level < 0:
            return AT_END
        self.path[level].index += by
        if level == self.depth - 1:
            return FOUND
        for level in range(level + 1, self.depth):
            page = &self.path[level]
            number = child_at(&self.path[level - 1], self.path[level - 1].index)
            if not self.open(number, level, page):
                return DOUBT
            if not self.check(level):
                return DOUBT
            page.index = 0 if by > 0 else page.count - 1
        if not self.is_lookup:
            self.prefetch_leaves(&self.path[self.depth - 2])
        return FOUND

    cdef void prefetch_leaves(self, Page* parent) noexcept nogil:
        """Load the header of one coming leaf, and the nodes of a nearer one."""
        cdef Layout* layout = &self.layout
        cdef Page leaf
        cdef int index
        cdef uint64_t far = child_at(parent, parent.index + PREFETCH_FAR_LEAF)
        prefetch(part(self.file, far * layout.page_bytes, 1))
        cdef uint64_t near = child_at(parent, parent.index + PREFETCH_NEAR_LEAF)
        if open_page(layout, self.file, near, LEAF, &leaf):
            for index in range(leaf.count):
                prefetch(part(leaf.body, pointer_at(&leaf, index), NODE_BYTES))

    cdef inline bint open(self, uint64_t number, int level, Page* page) noexcept nogil:
        cdef int kind = LEAF if level == self.depth - 1 else BRANCH
        return open_page(&self.layout, self.file, number, kind, page)

    cdef bint check_path(self) noexcept nogil:
        cdef int level
        for level in range(self.depth):
            if not self.check(level):
                return False
        return True

    cdef bint check(self, int level) noexcept nogil:
        """Check a page of the path (invariant 2)."""
        cdef Page* page = &self.path[level]
        if not self.is_committed(page.head):
            return False
        if level == self.depth - 1:
            return (
                is_tiled(&self.layout, page, LEAF)
                and self.is_in_place(key_at(page, 0))
                and self.is_in_place(key_at(page, page.count - 1))
                and (self.is_lookup or is_sorted(page, 0))
            )
        # The CRC reveals damage that arrives after the page was checked.
        cdef uint64_t fingerprint = page.number << FINGERPRINT_NUMBER_SHIFT | 1
        fingerprint |= <uint64_t>crc32c(0, page.head) << FINGERPRINT_CRC_SHIFT
        if self.checked[page.number % REMEMBERED_BRANCHES] != fingerprint:
            # LMDB leaves no branch with a single child.
            if page.count < 2 or not is_tiled(&self.layout, page, BRANCH):
                return False
            if not is_sorted(page, 1):
                return False
            self.checked[page.number % REMEMBERED_BRANCHES] = fingerprint
        return True

    cdef inline bint is_committed(self, Span header) noexcept nogil:
        """Check the transaction that a page of LMDB 1.0 names, as LMDB does."""
        if self.layout.header_bytes == OLD_HEADER_BYTES:
            return True
        return little_endian(header, TRANSACTION_AT, NUMBER_BYTES) <= self.transaction

    cdef bint is_in_place(self, Span key) noexcept nogil:
        """Return whether the path's branches lead to this key."""
        cdef Page* page
        cdef int level
        for level in range(self.depth - 1):
            page = &self.path[level]
            if not leads_to(page, page.index, key):
                return False
        return True

    cdef Outcome write_place(self, Writer* writer, Span padding) noexcept nogil:
        """Write where the current row's key and value are, if within the file."""
        cdef Layout* layout = &self.layout
        cdef Page* leaf = &self.path[self.depth - 1]
        cdef Span key = key_at(leaf, leaf.index)
        if key.size > DIRECT_BYTES_MAX:
            return LONG_KEY
        # The row's checksum does not cover the padding.
        if key.size <= padding.size or not equals(part(key, 0, padding.size), padding):
            return DOUBT
        cdef uint64_t value_offset
        cdef Span value = self.value_at(leaf, &value_offset)
        if is_missing(value):
            return DOUBT
        cdef uint64_t origin = leaf.number * layout.page_bytes + layout.origin
        cdef size_t node = pointer_at(leaf, leaf.index)
        cdef uint64_t key_offset = origin + node + NODE_BYTES + padding.size
        put_little_endian(writer, key_offset, PLACE_FIELD_BYTES)
        put_little_endian(writer, key.size - padding.size, PLACE_FIELD_BYTES)
        put_little_endian(writer, value_offset, PLACE_FIELD_BYTES)
        put_little_endian(writer, value.size, PLACE_FIELD_BYTES)
        return FOUND

    cdef inline Span value_at(self, Page* leaf, uint64_t* offset) noexcept nogil:
        """Return the value of a leaf's current row, and its offset in the file."""
        cdef Layout* layout = &self.layout
        cdef size_t node = pointer_at(leaf, leaf.index)
        cdef uint64_t size = little_endian(leaf.body, node, NODE_SIZE_BYTES)
        cdef uint64_t flags = word_at(leaf.body, node + NODE_FLAGS_AT)
        cdef size_t key_bytes = key_at(leaf, leaf.index).size
        cdef size_t after_key = node + value_start(layout, key_bytes)
        cdef uint64_t number
        if flags == BIG_VALUE:
            number = little_endian(leaf.body, after_key, NUMBER_BYTES)
            if number >= self.file.size // layout.page_bytes:
                return missing()
            if self.checks_overflow and not self.is_overflow(number, size):
                return missing()
            offset[0] = number * layout.page_bytes + layout.header_bytes
        else:
            offset[0] = leaf.number * layout.page_bytes + layout.origin + after_key
        # Other flags mark duplicates and nested databases, which no keyspace has.
        return part(self.file, offset[0], size) if flags <= BIG_VALUE else missing()

    cdef bint is_overflow(self, uint64_t number, uint64_t size) noexcept nogil:
        """Check the header of the pages that hold a large value."""
        cdef size_t header = self.layout.header_bytes
        cdef Span pages = rest(self.file, number * self.layout.page_bytes)
        cdef uint64_t count = little_endian(pages, header - LOWER_BACK, BOUNDS_BYTES)
        return (
            little_endian(pages, 0, NUMBER_BYTES) == number
            and word_at(pages, header - FLAGS_BACK) == OVERFLOW
            and self.is_committed(pages)
            and header + size <= count * self.layout.page_bytes <= pages.size
        )


cdef Outcome find_in_tree(
    void* tree, Span file, const Span* keys, size_t count, Span* values
) noexcept nogil:
    (<Tree>tree).begin(file, True, False)
    return (<Tree>tree).find(keys, count, values)


cdef Outcome locate_in_tree(
    void* tree, Span file, Span start, Span hi, size_t limit, Writer* places
) noexcept nogil:
    (<Tree>tree).begin(file, limit == 1, True)
    cdef Outcome outcome = (<Tree>tree).write_run(places, start, hi, limit)
    return DOUBT if places.has_overflowed else outcome


def check_freed(Layout layout, data, uint64_t pages, bytes freed):
    """Check the branches and leaves among freed pages; return None if they pass.

    ``freed`` is a record of the free list: a count, then page numbers, descending.

    Python: ``page_map.PageMap.check_replaced_pages``.
    """
    cdef Py_buffer view
    cdef Span numbers = span_of(freed)
    cdef Span file
    cdef bint is_intact
    if not 0 < layout.page_bytes <= PAGE_BYTES_MAX:
        return "damage"
    file = borrow(data, &view)
    pages = min(pages, file.size // layout.page_bytes)
    # Getting the GIL back can take longer than checking a few pages.
    if numbers.size < NUMBER_BYTES * UNLOCKED_PAGES_MIN:
        is_intact = are_all_tiled(&layout, file, pages, numbers)
    else:
        with nogil:
            is_intact = are_all_tiled(&layout, file, pages, numbers)
    PyBuffer_Release(&view)
    return None if is_intact else "damage"


cdef bint are_all_tiled(
    Layout* layout, Span file, uint64_t pages, Span numbers
) noexcept nogil:
    """See ``PageMap._tree_pages``."""
    cdef uint64_t end = META_PAGES
    cdef uint64_t count = little_endian(numbers, 0, NUMBER_BYTES)
    cdef uint64_t number, flags, bounds
    # The bounds of a root that has lost its last row.
    cdef uint64_t empty = layout.header_bytes - layout.origin
    cdef Span raw
    cdef Page page
    cdef int kind
    empty |= (layout.page_bytes - layout.origin) << UPPER_SHIFT
    if numbers.size and count >= numbers.size // NUMBER_BYTES:
        return False
    while count:
        number = little_endian(numbers, NUMBER_BYTES * count, NUMBER_BYTES)
        count -= 1
        raw = part(file, number * layout.page_bytes, layout.page_bytes)
        # The commit may have freed pages of its own, which were never written.
        if not end <= number < pages or little_endian(raw, 0, NUMBER_BYTES) != number:
            continue
        flags = word_at(raw, layout.header_bytes - FLAGS_BACK)
        bounds = little_endian(raw, layout.header_bytes - LOWER_BACK, BOUNDS_BYTES)
        kind = LEAF if flags & LEAF else BRANCH
        if flags & OVERFLOW:
            # The pages that continue a large value have no header.
            end = number + bounds
        elif bounds != empty:
            if not open_page(layout, file, number, kind, &page):
                return False
            if not is_tiled(layout, &page, kind):
                return False
    return True


# ----- padding; a kernel of its own would slow down every start

def unpad_rows(bytes padding not None, list rows not None):
    """Python: ``padding.unpad_rows``."""
    return [(unpadded(span_of(padding), stored), value) for stored, value in rows]


cdef inline bytes unpadded(Span padding, bytes stored):
    cdef Span key = span_of(stored)
    if equals(part(key, 0, padding.size), padding):
        return bytes_of(rest(key, padding.size))
    return stored
