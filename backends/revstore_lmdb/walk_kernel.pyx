"""Walks and checks mapped pages without an object per row; see ``page_map``.

It also adds and removes the ``padding`` of rows that pass through LMDB.

Invariants:

1. The nodes of a *checked* page fill it exactly, and each has one pointer.
2. Every page on the way to a row is checked and sorted, and every leaf lies within the
   bounds that its parents give it. A lookup of one row skips the order of leaves, and all
   checks if it finds its key: the row proves itself.
3. The map is borrowed only during a call, and a borrowed ``PageMap`` cannot be closed.
   Nothing allocates a container meanwhile, which could run a destructor.
4. The view's lock keeps other threads away from a ``Tree``, with or without the GIL.
"""

cimport cython
from libc.string cimport memset

from revstore.common.spans cimport *
from revstore.common.trees cimport (
    AT_END, DOUBT, FIND_KEYS_MAX, FOUND, LONG_KEY, Outcome, TreeCalls, capsule_of,
)

cdef enum:
    BRANCH = 1
    LEAF = 2
    OVERFLOW = 4
    BIG_VALUE = 1
    META_PAGES = 2
    DEPTH_MAX = 32
    PAGE_BYTES_MAX = 65536
    NODE_BYTES = 8
    DIRECT_BYTES_MAX = 510
    PLACE_BYTES = 32
    REMEMBERED_BRANCHES = 1024
    PREFETCH_HEAD_BYTES = 128
    PREFETCH_NODE_BYTES = 40
    PREFETCH_VALUE_BYTES_MAX = 512
    OLD_HEADER_BYTES = 16
    TRANSACTION_AT = 8
    # Offsets from the end of a page's header.
    FLAGS_BACK = 6
    PAGE_COUNT_BACK = 4

cdef struct Layout:
    size_t page_bytes, header_bytes, origin, link_bytes, key_padding

cdef struct Page:
    uint64_t number
    Span head  # The header and the pointers.
    Span pointers
    Span body  # The page from its origin on.
    size_t upper
    int count, index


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
        self.layout, self.file_bytes, self.root, self.depth = layout, file_bytes, root, depth
        self.transaction = transaction
        self.padding_owner = padding
        self.padding = span_of(padding)
        self.calls = TreeCalls(<void*>self, find_in_tree, locate_in_tree)
        self.capsule = capsule_of(&self.calls)

    def locate(self, data, list starts, bytes hi, size_t limit):
        """Return the runs of ``Snapshot.lend_rows``, or the reason to decline."""
        cdef Py_buffer view
        cdef Writer empty, writer
        cdef Outcome outcome
        cdef list runs = []
        if not 0 < limit <= 1 << 20:
            return "limit"
        scratch = blank((limit + 1) * PLACE_BYTES, &empty)
        self.begin(borrow(data, &view), limit == 1, False)
        try:
            for start in starts:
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

    cdef void begin(self, Span file, bint is_lookup, bint checks_overflow) noexcept nogil:
        self.file = part(file, 0, min(file.size, self.file_bytes))
        self.is_lookup = is_lookup
        self.checks_overflow = checks_overflow

    cdef Outcome find(self, const Span* keys, size_t count, Span* values) noexcept nogil:
        """Descend for all keys level by level, so that their cache misses overlap."""
        cdef uint8_t buffer[FIND_KEYS_MAX * DIRECT_BYTES_MAX]
        cdef Writer writer = Writer(&buffer[0], sizeof(buffer), False)
        cdef Span stored[FIND_KEYS_MAX]
        cdef Page pages[FIND_KEYS_MAX]
        cdef size_t index
        cdef int level
        if count > FIND_KEYS_MAX:
            return DOUBT
        for index in range(count):
            if not keys[index].size or self.padding.size + keys[index].size > DIRECT_BYTES_MAX:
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
                elif not open_page(&self.layout, self.file, page.number, self.kind_at(level), page):
                    return DOUBT
            search_together(pages, stored, count)
            if level < self.depth - 1:
                self.choose_children(pages, count)
        for index in range(count if self.depth else 0):
            values[index] = self.value_in(&pages[index], stored[index])
        return FOUND

    cdef void choose_children(self, Page* pages, size_t count) noexcept nogil:
        """Replace the number of each branch with that of its current child."""
        cdef size_t index
        for index in range(count):
            page = &pages[index]
            page.number = child_at(page, page.index)
            prefetch(part(self.file, page.number * self.layout.page_bytes, PREFETCH_HEAD_BYTES))

    cdef Span value_in(self, Page* leaf, Span key) noexcept nogil:
        cdef uint64_t offset
        if not equals(key_at(leaf, leaf.index), key):
            return missing()
        cdef Span value = self.value_at(leaf, &offset)
        prefetch(part(value, 0, min(value.size, <size_t>PREFETCH_VALUE_BYTES_MAX)))
        return value

    cdef Outcome write_run(self, Writer* writer, Span start, Span hi, size_t limit) noexcept nogil:
        """Write the places of the row before ``start`` and of the rows from there on."""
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
        cdef bint is_exact = leaf.index < leaf.count and equals(key_at(leaf, leaf.index), start)
        if not (is_exact and self.is_lookup) and not self.check_path():
            return DOUBT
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
            outcome, limit = self.write_place(writer, padding), limit - 1
            if outcome != FOUND or not limit:
                break
            if not is_missing(hi) and compare(rest(key_at(leaf, leaf.index), padding.size), hi) >= 0:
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
            if not open_page(&self.layout, self.file, number, self.kind_at(level), page):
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
        while level >= 0 and not 0 <= self.path[level].index + by < self.path[level].count:
            level -= 1
        if level < 0:
            return AT_END
        self.path[level].index += by
        if level == self.depth - 1:
            return FOUND
        for level in range(level + 1, self.depth):
            page = &self.path[level]
            number = child_at(&self.path[level - 1], self.path[level - 1].index)
            if not open_page(&self.layout, self.file, number, self.kind_at(level), page):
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
        prefetch(part(self.file, child_at(parent, parent.index + 4) * layout.page_bytes, 1))
        if open_page(layout, self.file, child_at(parent, parent.index + 2), LEAF, &leaf):
            for index in range(leaf.count):
                prefetch(part(leaf.body, pointer_at(&leaf, index), NODE_BYTES))

    cdef inline int kind_at(self, int level) noexcept nogil:
        return LEAF if level == self.depth - 1 else BRANCH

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
        cdef uint64_t fingerprint = page.number << 33 | <uint64_t>crc32c(0, page.head) << 1 | 1
        if self.checked[page.number % REMEMBERED_BRANCHES] != fingerprint:
            if not (page.count > 1 and is_tiled(&self.layout, page, BRANCH) and is_sorted(page, 1)):
                return False
            self.checked[page.number % REMEMBERED_BRANCHES] = fingerprint
        return True

    cdef inline bint is_committed(self, Span header) noexcept nogil:
        """Check the transaction that a page of LMDB 1.0 names, as LMDB does."""
        if self.layout.header_bytes == OLD_HEADER_BYTES:
            return True
        return little_endian(header, TRANSACTION_AT, 8) <= self.transaction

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
        """Write where the current row's key and value are, if that is within the file."""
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
        put_little_endian(writer, origin + node + NODE_BYTES + padding.size, 8)
        put_little_endian(writer, key.size - padding.size, 8)
        put_little_endian(writer, value_offset, 8)
        put_little_endian(writer, value.size, 8)
        return FOUND

    cdef inline Span value_at(self, Page* leaf, uint64_t* offset) noexcept nogil:
        """Return the value of a leaf's current row, and its offset in the file."""
        cdef Layout* layout = &self.layout
        cdef size_t node = pointer_at(leaf, leaf.index)
        cdef uint64_t size = little_endian(leaf.body, node, 4)
        cdef uint64_t flags = little_endian(leaf.body, node + 4, 2)
        cdef size_t key_bytes = key_at(leaf, leaf.index).size
        cdef size_t after_key = node + NODE_BYTES + key_bytes + (key_bytes & layout.key_padding)
        cdef uint64_t number
        if flags == BIG_VALUE:
            number = little_endian(leaf.body, after_key, 8)
            if number >= self.file.size // layout.page_bytes:
                return missing()
            if self.checks_overflow and not self.is_overflow(number, size):
                return missing()
            offset[0] = number * layout.page_bytes + layout.header_bytes
        else:
            offset[0] = leaf.number * layout.page_bytes + layout.origin + after_key
        return part(self.file, offset[0], size) if flags <= BIG_VALUE else missing()

    cdef bint is_overflow(self, uint64_t number, uint64_t size) noexcept nogil:
        """Check the header of the pages that hold a large value."""
        cdef size_t header = self.layout.header_bytes
        cdef Span pages = rest(self.file, number * self.layout.page_bytes)
        cdef uint64_t count = little_endian(pages, header - PAGE_COUNT_BACK, 4)
        return (
            little_endian(pages, 0, 8) == number
            and little_endian(pages, header - FLAGS_BACK, 2) == OVERFLOW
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


def are_intact(Layout layout, data, uint64_t pages, bytes freed):
    """Return whether the branches and leaves among freed pages pass, without the GIL.

    ``freed`` is a record of the free list: a count, then page numbers, descending.
    """
    cdef Py_buffer view
    cdef Span numbers = span_of(freed), file
    cdef bint is_intact
    if not 0 < layout.page_bytes <= PAGE_BYTES_MAX:
        return False
    file = borrow(data, &view)
    pages = min(pages, file.size // layout.page_bytes)
    # Getting the GIL back can take longer than checking a few pages.
    if numbers.size < 8 * 16:
        is_intact = check_freed(&layout, file, pages, numbers)
    else:
        with nogil:
            is_intact = check_freed(&layout, file, pages, numbers)
    PyBuffer_Release(&view)
    return is_intact


cdef bint check_freed(Layout* layout, Span file, uint64_t pages, Span numbers) noexcept nogil:
    """See ``PageMap._tree_pages``."""
    cdef uint64_t number, flags, bounds, end = META_PAGES, count = little_endian(numbers, 0, 8)
    cdef uint64_t empty = layout.header_bytes - layout.origin
    cdef Span raw
    cdef Page page
    cdef int kind
    empty |= layout.page_bytes - layout.origin << 16
    if numbers.size and count >= numbers.size // 8:
        return False
    while count:
        number, count = little_endian(numbers, 8 * count, 8), count - 1
        raw = part(file, number * layout.page_bytes, layout.page_bytes)
        if not end <= number < pages or little_endian(raw, 0, 8) != number:
            continue
        flags = little_endian(raw, layout.header_bytes - FLAGS_BACK, 2)
        bounds = little_endian(raw, layout.header_bytes - 4, 4)
        kind = LEAF if flags & LEAF else BRANCH
        if flags & OVERFLOW:
            end = number + bounds
        elif bounds != empty:
            if not open_page(layout, file, number, kind, &page):
                return False
            if not is_tiled(layout, &page, kind):
                return False
    return True


cdef bint open_page(
    Layout* layout, Span file, uint64_t number, int kind, Page* page
) noexcept nogil:
    """Read a page's header; return whether it is valid."""
    cdef Span raw = part(file, number * layout.page_bytes, layout.page_bytes)
    cdef size_t header = layout.header_bytes, lower = little_endian(raw, header - 4, 2)
    page.number, page.upper = number, little_endian(raw, header - 2, 2)
    page.head, page.body = part(raw, 0, layout.origin + lower), rest(raw, layout.origin)
    page.pointers = rest(page.head, header)
    page.count = page.pointers.size // 2
    return (
        number >= META_PAGES
        and not number >> 48
        and little_endian(raw, 0, 8) == number
        and little_endian(raw, header - FLAGS_BACK, 2) == <uint64_t>kind
        and page.count > 0
        and not lower & 1
        and lower <= page.upper
    )


cdef bint is_tiled(Layout* layout, Page* page, int kind) noexcept nogil:
    """Check invariant 1."""
    cdef uint8_t starts[PAGE_BYTES_MAX >> 4]  # One bit for each even offset.
    cdef size_t node, size, key_bytes, total = 0, end = page.body.size
    cdef int index
    memset(starts, 0, (end + 15) // 16)
    for index in range(page.count):
        node = pointer_at(page, index)
        if node & 1 or node < page.upper or node + NODE_BYTES > end or has_bit(starts, node):
            return False
        starts[node >> 4] |= 1 << (node >> 1 & 7)
    for index in range(page.count):
        node = pointer_at(page, index)
        key_bytes = little_endian(page.body, node + 6, 2)
        size = NODE_BYTES + key_bytes + (key_bytes & layout.key_padding)
        if kind == LEAF and little_endian(page.body, node + 4, 2) & BIG_VALUE:
            size += layout.link_bytes
        elif kind == LEAF:
            size += little_endian(page.body, node, 4)
        size += size & 1
        if node + size > end or (node + size < end and not has_bit(starts, node + size)):
            return False
        total += size
    return page.upper + total == end and has_bit(starts, page.upper)


cdef bint is_sorted(Page* page, int first) noexcept nogil:
    cdef int index
    for index in range(first + 1, page.count):
        if compare(key_at(page, index - 1), key_at(page, index)) >= 0:
            return False
    return True


cdef inline bint has_bit(const uint8_t* starts, size_t offset) noexcept nogil:
    return starts[offset >> 4] >> (offset >> 1 & 7) & 1


cdef inline size_t pointer_at(Page* page, int index) noexcept nogil:
    return little_endian(page.pointers, 2 * index, 2)


cdef inline Span key_at(Page* page, int index) noexcept nogil:
    cdef size_t node = pointer_at(page, index)
    return part(page.body, node + NODE_BYTES, little_endian(page.body, node + 6, 2))


cdef inline uint64_t child_at(Page* page, int index) noexcept nogil:
    """Return a child's page number, or 0 after the last child."""
    return little_endian(page.body, pointer_at(page, index), 6) if index < page.count else 0


cdef inline bint leads_to(Page* branch, int index, Span key) noexcept nogil:
    """Return whether a key lies within the bounds of a branch's child."""
    if index and compare(key, key_at(branch, index)) < 0:
        return False
    return index + 1 >= branch.count or compare(key, key_at(branch, index + 1)) < 0


cdef void search_together(Page* pages, const Span* keys, size_t count) noexcept nogil:
    """Move each page to its last node that is not after its key, or else to its first."""
    cdef int widths[FIND_KEYS_MAX]
    cdef int half
    cdef size_t index, first = 0
    cdef bint is_unfinished = True
    cdef int shared = search(pages, keys[0], 1, True) - 1 if count else 0
    # Consecutive keys often take the same way.
    while first < count and pages[first].number == pages[0].number:
        if not leads_to(pages, shared, keys[first]):
            break
        pages[first].index = shared
        first += 1
    for index in range(first, count):
        pages[index].index = 0
        widths[index] = pages[index].count
        prefetch_node(&pages[index], widths[index] // 2)
    while is_unfinished:
        is_unfinished = False
        for index in range(first, count):
            page = &pages[index]
            half = widths[index] // 2
            if half:
                page.index += half * (compare(key_at(page, page.index + half), keys[index]) <= 0)
                widths[index] -= half
                prefetch_node(page, page.index + widths[index] // 2)
                is_unfinished = True


cdef inline void prefetch_node(Page* page, int index) noexcept nogil:
    """Load the start of a node, which may lie in two cache lines."""
    cdef size_t node = pointer_at(page, index)
    prefetch(part(page.body, node, 1))
    prefetch(part(page.body, node + PREFETCH_NODE_BYTES, 1))


cdef int search(Page* page, Span key, int first, bint is_after) noexcept nogil:
    """Return the first node whose key is at or after ``key``, or strictly after it."""
    cdef int middle, end = page.count
    while first < end:
        middle = (first + end) // 2
        if compare(key_at(page, middle), key) < is_after:
            first = middle + 1
        else:
            end = middle
    return first


# ----- padding; a kernel of its own would slow down every start

def pad_rows(bytes padding not None, rows):
    """See ``padding.pad_rows``."""
    return [(padded(padding, key), value) for key, value in rows]


def unpad_rows(bytes padding not None, list rows not None):
    """See ``padding.unpad_rows``."""
    return [(unpadded(span_of(padding), stored), value) for stored, value in rows]


cdef inline object padded(bytes padding, key):
    cdef Writer writer
    if type(key) is not bytes:
        return padding + key
    stored = blank(len(padding) + len(<bytes>key), &writer)
    put_span(&writer, span_of(padding))
    put_span(&writer, span_of(key))
    finish(&writer)
    return stored


cdef inline bytes unpadded(Span padding, bytes stored):
    cdef Span key = span_of(stored)
    if equals(part(key, 0, padding.size), padding):
        return bytes_of(rest(key, padding.size))
    return stored
