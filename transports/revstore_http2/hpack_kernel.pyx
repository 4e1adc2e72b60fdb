"""Decodes header blocks for ``unary_kernel``; see ``hpack`` and ``huffman``.

Reading a block only fills the decoder's caches. Its table changes in ``accept``.
"""

cimport cython
from libc.stdint cimport uint8_t

from revstore.common.spans cimport (
    VARINT_BITS, VARINT_MASK, VARINT_MORE, Span, Writer, blank, byte_at, bytes_of,
    finish, put_byte, span_of, take,
)

from revstore_http2 import hpack, huffman
from revstore_http2.errors import HeaderListTooLargeError

cdef enum:
    # The lowest first byte of each representation (RFC 7541, section 6).
    SIZE_UPDATE = 0x20
    INCREMENTAL = 0x40
    INDEXED = 0x80
    HUFFMAN = 0x80
    # The bits of a first byte that begin its integer (section 5.1).
    INDEXED_PREFIX = 0x7F
    INCREMENTAL_PREFIX = 0x3F
    LITERAL_PREFIX = 0x0F
    LENGTH_PREFIX = 0x7F
    STATIC_INDEX_MAX = 61
    INTEGER_BITS_MAX = 28
    CODE_BITS_MAX = 30
    END_OF_STRING = 256

cdef tuple STATIC_FIELDS = hpack.STATIC_FIELDS
cdef object Field = hpack.Field
cdef object TIMEOUT_PLACEHOLDER = hpack._TIMEOUT_PLACEHOLDER
cdef bytes TIMEOUT = TIMEOUT_PLACEHOLDER.name
cdef size_t TIMEOUT_BYTES = TIMEOUT_PLACEHOLDER.size
# The canonical Huffman code: the symbols in the order of their codes, without the
# last, and the number of codes of each length.
cdef bytes SYMBOLS = bytes(
    sorted(range(END_OF_STRING), key=huffman._LENGTHS.__getitem__)
)
cdef bytes CODE_COUNTS = bytes(map(huffman._LENGTHS.count, range(CODE_BITS_MAX + 1)))


def read_block(decoder, bytes data not None):
    """Return a ``Block``, unless it is invalid, too large or resizes the table.

    Python: ``hpack.Decoder._read``.
    """
    cdef Block block = Block.__new__(Block)
    cdef Span unread = span_of(data)
    cdef list fields = []
    block.decoder = decoder
    block.entries = decoder._entries
    while unread.size:
        field = block.take_field(&unread)
        if field is None:
            return "headers"
        if field.is_timeout:
            # It differs in every call, and would keep equal lists from being shared.
            block.timeout = field.value
            field = TIMEOUT_PLACEHOLDER
        fields.append(field)
    key = tuple(fields)
    try:
        block.headers = (
            decoder._lists.get(key) or decoder._intern_list(key, block.timeout)
        )
    except HeaderListTooLargeError:
        return "headers"
    if not block.changes_table:
        decoder._remember(data, block.headers, block.timeout, block.uses_table)
    return block


@cython.final
cdef class Block:
    """A decoded block, and the dynamic table as it leaves it.

    Python: ``hpack.Decoder._table_changed``.
    """

    cdef readonly object headers, timeout
    cdef object decoder
    cdef list entries  # A copy, once ``changes_table`` is set.
    cdef Py_ssize_t table_bytes
    cdef bint uses_table, changes_table

    def accept(self):
        """Update the decoder's table. Return True if it has changed."""
        if self.changes_table:
            self.decoder._entries = self.entries
            self.decoder._size = self.table_bytes
            (<dict?>self.decoder._dynamic_blocks).clear()
        return self.changes_table

    cdef object take_field(self, Span* unread):
        cdef uint8_t first = byte_at(unread[0], 0)
        cdef size_t index
        if first >= INDEXED:
            if not take_integer(unread, INDEXED_PREFIX, &index):
                return None
            return self.entry(index)
        if SIZE_UPDATE <= first < INCREMENTAL:
            return None
        cdef uint8_t prefix = LITERAL_PREFIX
        if first >= INCREMENTAL:
            prefix = INCREMENTAL_PREFIX
        if not take_integer(unread, prefix, &index):
            return None
        if index:
            name = getattr(self.entry(index), "name", None)
        else:
            name = take_string(unread)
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
        cdef Py_ssize_t position = (
            len(self.entries) - <Py_ssize_t>(index - STATIC_INDEX_MAX)
        )
        self.uses_table = True
        return self.entries[position] if position >= 0 else None

    cdef int insert(self, field) except -1:
        cdef Py_ssize_t bytes_max = self.decoder._table_max
        if not self.changes_table:
            self.entries = self.entries[:]
            self.table_bytes = self.decoder._size
            self.changes_table = True
        self.entries.append(field)
        self.table_bytes += field.size
        # An entry larger than the whole table empties it (section 4.4).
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
    # The rest of the number is encoded like a varint.
    while shift < INTEGER_BITS_MAX and take(unread, 1, &byte):
        number[0] += <size_t>(byte_at(byte, 0) & VARINT_MASK) << shift
        if byte_at(byte, 0) < VARINT_MORE:
            return True
        shift += VARINT_BITS
    return False


cdef bytes take_string(Span* unread):
    """Return None if the string is invalid."""
    cdef bint is_coded = byte_at(unread[0], 0) >= HUFFMAN
    cdef Writer writer = Writer(NULL, 0, False)
    cdef size_t size
    cdef Span text
    if not take_integer(unread, LENGTH_PREFIX, &size) or not take(unread, size, &text):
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
    """Decode a Huffman string; return its length, or -1 if it is invalid.

    Python: ``huffman.decode``.
    """
    cdef Span symbols = span_of(SYMBOLS)
    cdef Span counts = span_of(CODE_COUNTS)
    # ``first`` is the lowest code of ``length`` bits; ``rank`` counts shorter ones.
    cdef size_t code = 0
    cdef size_t length = 0
    cdef size_t first = 0
    cdef size_t rank = 0
    cdef size_t at, codes
    cdef Py_ssize_t count = 0
    for at in range(8 * text.size):
        code = code << 1 | byte_at(text, at // 8) >> (7 - at % 8) & 1
        length += 1
        codes = byte_at(counts, length)
        if code - first >= codes:
            first = (first + codes) << 1
            rank += codes
            continue
        if rank + code - first == END_OF_STRING:
            return -1
        put_byte(writer, byte_at(symbols, rank + code - first))
        count += 1
        code = length = first = rank = 0
    # Valid padding is at most seven ones.
    return count if length < 8 and code + 1 == <size_t>1 << length else -1
