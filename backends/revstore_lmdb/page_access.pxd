"""Reads, checks and searches single pages of a mapped data file; see ``pages``.

Every read goes through a ``Span``, so a damaged page cannot lead outside the map.
"""

from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memset

from revstore.common.spans cimport Span, compare, little_endian, part, prefetch, rest
from revstore.common.trees cimport FIND_KEYS_MAX

cdef enum:  # The file's layout, which ``pages`` explains under the same names.
    BRANCH = 1
    LEAF = 2
    OVERFLOW = 4
    BIG_VALUE = 1
    META_PAGES = 2
    DEPTH_MAX = 32
    WORD_BYTES = 2
    NUMBER_BYTES = 8
    FLAGS_BACK = 6
    LOWER_BACK = 4
    UPPER_BACK = 2
    UPPER_SHIFT = 16
    NODE_BYTES = 8
    NODE_KEY_SIZE_AT = 6

cdef enum:  # The rest of the layout, most of which Python reads with a ``Struct``.
    PAGE_BYTES_MAX = 65536
    OLD_HEADER_BYTES = 16  # In version 0.9.
    TRANSACTION_AT = 8  # In a page's header, in version 1.0.
    BOUNDS_BYTES = 4  # ``lower`` and ``upper``, or else the number of overflow pages.
    NODE_SIZE_BYTES = 4  # A leaf's node begins with the size of its value,
    NODE_CHILD_BYTES = 6  # and a branch's with a page number.
    NODE_FLAGS_AT = 4

cdef enum:
    # Nodes start at even offsets, so one byte of a bitmap covers 16 of a page.
    BITMAP_SHIFT = 4
    BITMAP_STRIDE = 1 << BITMAP_SHIFT
    PREFETCH_NODE_BYTES = 40

cdef struct Layout:
    size_t page_bytes, header_bytes, origin, link_bytes, key_padding

cdef struct Page:
    uint64_t number
    Span head  # The header and the pointers.
    Span pointers
    Span body  # The page from its origin on.
    size_t upper
    int count, index


cdef inline bint open_page(
    Layout* layout, Span file, uint64_t number, int kind, Page* page
) noexcept nogil:
    """Read a page's header; return whether it is valid."""
    cdef Span raw = part(file, number * layout.page_bytes, layout.page_bytes)
    cdef size_t header = layout.header_bytes
    cdef size_t lower = word_at(raw, header - LOWER_BACK)
    page.number = number
    page.upper = word_at(raw, header - UPPER_BACK)
    page.head = part(raw, 0, layout.origin + lower)
    page.body = rest(raw, layout.origin)
    page.pointers = rest(page.head, header)
    page.count = page.pointers.size // WORD_BYTES
    return (
        number >= META_PAGES
        and not number >> 8 * NODE_CHILD_BYTES
        and little_endian(raw, 0, NUMBER_BYTES) == number
        and word_at(raw, header - FLAGS_BACK) == <uint64_t>kind
        and page.count > 0
        and not lower % WORD_BYTES
        and lower <= page.upper
    )


cdef inline bint is_tiled(Layout* layout, Page* page, int kind) noexcept nogil:
    """Return whether the nodes fill the page exactly, and each has one pointer."""
    cdef uint8_t starts[PAGE_BYTES_MAX >> BITMAP_SHIFT]
    cdef size_t total = 0
    cdef size_t end = page.body.size
    cdef size_t node, size, key_bytes
    cdef int index
    memset(starts, 0, (end + BITMAP_STRIDE - 1) >> BITMAP_SHIFT)
    for index in range(page.count):
        node = pointer_at(page, index)
        if node % WORD_BYTES or node < page.upper or node + NODE_BYTES > end:
            return False
        if has_bit(starts, node):
            return False
        set_bit(starts, node)
    for index in range(page.count):
        node = pointer_at(page, index)
        key_bytes = word_at(page.body, node + NODE_KEY_SIZE_AT)
        size = value_start(layout, key_bytes)
        if kind == LEAF and word_at(page.body, node + NODE_FLAGS_AT) & BIG_VALUE:
            size += layout.link_bytes
        elif kind == LEAF:
            size += little_endian(page.body, node, NODE_SIZE_BYTES)
        size += size % WORD_BYTES
        if node + size > end:
            return False
        # A gap after a node could hold a row that has lost its pointer.
        if node + size < end and not has_bit(starts, node + size):
            return False
        total += size
    return page.upper + total == end and has_bit(starts, page.upper)


cdef inline bint is_sorted(Page* page, int first) noexcept nogil:
    cdef int index
    for index in range(first + 1, page.count):
        if compare(key_at(page, index - 1), key_at(page, index)) >= 0:
            return False
    return True


cdef inline bint has_bit(const uint8_t* starts, size_t offset) noexcept nogil:
    return starts[offset >> BITMAP_SHIFT] >> (offset // WORD_BYTES % 8) & 1


cdef inline void set_bit(uint8_t* starts, size_t offset) noexcept nogil:
    starts[offset >> BITMAP_SHIFT] |= 1 << (offset // WORD_BYTES % 8)


cdef inline uint64_t word_at(Span span, uint64_t offset) noexcept nogil:
    return little_endian(span, offset, WORD_BYTES)


cdef inline size_t value_start(Layout* layout, size_t key_bytes) noexcept nogil:
    """Return a value's offset in its node. Version 1.0 pads keys to an even size."""
    return NODE_BYTES + key_bytes + (key_bytes & layout.key_padding)


cdef inline size_t pointer_at(Page* page, int index) noexcept nogil:
    return word_at(page.pointers, WORD_BYTES * index)


cdef inline Span key_at(Page* page, int index) noexcept nogil:
    cdef size_t node = pointer_at(page, index)
    return part(
        page.body, node + NODE_BYTES, word_at(page.body, node + NODE_KEY_SIZE_AT)
    )


cdef inline uint64_t child_at(Page* page, int index) noexcept nogil:
    """Return a child's page number, or 0 after the last child."""
    if index >= page.count:
        return 0
    return little_endian(page.body, pointer_at(page, index), NODE_CHILD_BYTES)


cdef inline bint leads_to(Page* branch, int index, Span key) noexcept nogil:
    """Return whether a key lies within the bounds of a branch's child."""
    if index and compare(key, key_at(branch, index)) < 0:
        return False
    return index + 1 >= branch.count or compare(key, key_at(branch, index + 1)) < 0


cdef inline void search_together(
    Page* pages, const Span* keys, size_t count
) noexcept nogil:
    """Move each page to its last node that is not after its key, or to its first."""
    cdef int widths[FIND_KEYS_MAX]
    cdef int half
    cdef size_t first = 0
    cdef size_t index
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
                middle = key_at(page, page.index + half)
                # The processor would mispredict an ``if`` half of the time.
                page.index += half * (compare(middle, keys[index]) <= 0)
                widths[index] -= half
                prefetch_node(page, page.index + widths[index] // 2)
                is_unfinished = True


cdef inline void prefetch_node(Page* page, int index) noexcept nogil:
    """Load the start of a node, which may lie in two cache lines."""
    cdef size_t node = pointer_at(page, index)
    prefetch(part(page.body, node, 1))
    prefetch(part(page.body, node + PREFETCH_NODE_BYTES, 1))


cdef inline int search(Page* page, Span key, int first, bint is_after) noexcept nogil:
    """Return the first node whose key is at or after ``key``, or strictly after it."""
    cdef int end = page.count
    cdef int middle
    while first < end:
        middle = (first + end) // 2
        if compare(key_at(page, middle), key) < is_after:
            first = middle + 1
        else:
            end = middle
    return first
