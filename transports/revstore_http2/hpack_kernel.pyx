"""Decodes header blocks for ``unary_kernel``; see ``hpack`` and ``huffman``.

Reading a block only fills the decoder's caches. Its table changes in ``accept``.
"""

cimport cython

from revstore.common.spans cimport *

from revstore_http2 import hpack, huffman
from revstore_http2.errors import HeaderListTooLargeError

cdef enum:
    # The lowest first byte of each representation (RFC 7541, section 6).
    SIZE_UPDATE = 0x20
    INCREMENTAL = 0x40
    INDEXED = 0x80
    HUFFMAN = 0x80
    STATIC_INDEX_MAX = 61
    INTEGER_BITS_MAX = 28
    CODE_BITS_MAX = 30
    END_OF_STRING = 256

cdef tuple STATIC_FIELDS = hpack.STATIC_FIELDS
cdef object Field = hpack.Field, TIMEOUT_PLACEHOLDER = hpack._TIMEOUT_PLACEHOLDER
cdef bytes TIMEOUT = TIMEOUT_PLACEHOLDER.name
cdef size_t TIMEOUT_BYTES = TIMEOUT_PLACEHOLDER.size
# The canonical Huffman code: the symbols in the order of their codes, without the last,
# and the number of codes of each length.
cdef bytes SYMBOLS = bytes(sorted(range(END_OF_STRING), key=huffman._LENGTHS.__getitem__))
cdef bytes CODE_COUNTS = bytes(map(huffman._LENGTHS.count, range(CODE_BITS_MAX + 1)))


def read_block(decoder, bytes data not None):
    """Return a ``Block``, or None if it is invalid, too large or resizes the table."""
    cdef Block block = Block.__new__(Block)
    cdef Span unread = span_of(data)
    cdef list fields = []
    block.decoder, block.entries = decoder, decoder._entries
    while unread.size:
        field = block.take_field(&unread)
        if field is None:
            return None
        if field.is_timeout:
            block.timeout, field = field.value, TIMEOUT_PLACEHOLDER
        fields.append(field)
    key = tuple(fields)
    try:
        block.headers = decoder._lists.get(key) or decoder._intern_list(key, block.timeout)
    except HeaderListTooLargeError:
        return None
    if not block.changes_table:
        decoder._remember(data, block.headers, block.timeout, block.uses_table)
    return block


@cython.final
cdef class Block:
    """A decoded block, and the dynamic table as it leaves it."""

    cdef readonly object headers, timeout
    cdef object decoder
    cdef list entries  # A copy, once ``changes_table`` is set.
    cdef Py_ssize_t table_bytes
    cdef bint uses_table, changes_table

    def accept(self):
        """Update the decoder's table. Return True if it has changed."""
        if self.changes_table:
            self.decoder._entries, self.decoder._size = self.entries, self.table_bytes
            (<dict?>self.decoder._dynamic_blocks).clear()
        return self.changes_table

    cdef object take_field(self, Span* unread):
        cdef uint8_t first = byte_at(unread[0], 0)
        cdef size_t index
        if first >= INDEXED:
            return self.entry(index) if take_integer(unread, 0x7F, &index) else None
        if SIZE_UPDATE <= first < INCREMENTAL:
            return None
        if not take_integer(unread, 0x3F if first >= INCREMENTAL else 0x0F, &index):
            return None
        name = getattr(self.entry(index), "name", None) if index else take_string(unread)
        value = take_string(unread)
        if name is None or value is None:
            return None
        if name == TIMEOUT:
            field = Field(name, value, TIMEOUT_BYTES + len(value), True)
        else:
            field = self.decoder._intern_field(name, value)
        if first >= INCREMENTAL:
            self.insert(field)
        return field

    cdef object entry(self, size_t index):
        if index <= STATIC_INDEX_MAX:
            return STATIC_FIELDS[index - 1] if index else None
        cdef Py_ssize_t position = len(self.entries) - <Py_ssize_t>(index - STATIC_INDEX_MAX)
        self.uses_table = True
        return self.entries[position] if position >= 0 else None

    cdef int insert(self, field) except -1:
        cdef Py_ssize_t bytes_max = self.decoder._table_max
        if not self.changes_table:
            self.entries, self.table_bytes = self.entries[:], self.decoder._size
            self.changes_table = True
        self.entries.append(field)
        self.table_bytes += field.size
        while self.table_bytes > bytes_max:
            self.table_bytes -= self.entries.pop(0).size
        return 0


cdef bint take_integer(Span* unread, uint8_t prefix, size_t* number) noexcept:
    cdef Span byte
    cdef int shift = 0
    if not take(unread, 1, &byte):
        return False
    number[0] = byte_at(byte, 0) & prefix
    if number[0] < prefix:
        return True
    while shift < INTEGER_BITS_MAX and take(unread, 1, &byte):
        number[0] += <size_t>(byte_at(byte, 0) & 0x7F) << shift
        if byte_at(byte, 0) < 0x80:
            return True
        shift += 7
    return False


cdef bytes take_string(Span* unread):
    """Return None if the string is invalid."""
    cdef bint is_coded = byte_at(unread[0], 0) >= HUFFMAN
    cdef Writer writer = Writer(NULL, 0, False)
    cdef size_t size
    cdef Span text
    if not take_integer(unread, 0x7F, &size) or not take(unread, size, &text):
        return None
    if not is_coded:
        return bytes_of(text)
    # The first pass only counts, because its writer has no room.
    cdef Py_ssize_t count = put_symbols(&writer, text)
    if count < 0:
        return None
    cdef bytes decoded = blank(count, &writer)
    put_symbols(&writer, text)
    finish(&writer)
    return decoded


cdef Py_ssize_t put_symbols(Writer* writer, Span text) noexcept:
    """Decode a Huffman string; return its length, or -1 if it is invalid."""
    cdef Span symbols = span_of(SYMBOLS), counts = span_of(CODE_COUNTS)
    # ``first`` is the lowest code of ``length`` bits, and ``rank`` counts the shorter ones.
    cdef size_t at, code = 0, length = 0, first = 0, rank = 0, codes
    cdef Py_ssize_t count = 0
    for at in range(8 * text.size):
        code = code << 1 | byte_at(text, at >> 3) >> (7 - (at & 7)) & 1
        length += 1
        codes = byte_at(counts, length)
        if code - first >= codes:
            first, rank = (first + codes) << 1, rank + codes
            continue
        if rank + code - first == END_OF_STRING:
            return -1
        put_byte(writer, byte_at(symbols, rank + code - first))
        count += 1
        code = length = first = rank = 0
    # Valid padding is at most seven ones.
    return count if length < 8 and code + 1 == <size_t>1 << length else -1
