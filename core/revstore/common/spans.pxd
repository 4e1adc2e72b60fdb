"""Bounds-checked reading and writing of bytes, for every kernel.

Kernels touch the bytes of requests, rows and pages only through these functions, so
this file has all the pointer arithmetic that must be right (docs/design/kernels.md).

A read outside a ``Span`` gives zero, False or a missing span. A write outside a
``Writer`` is dropped, and ``finish`` then raises.
"""

from cpython.buffer cimport PyBUF_SIMPLE, PyObject_GetBuffer
from cpython.bytes cimport (
    PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE,
)
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free, realloc
from libc.string cimport memcmp, memcpy, memset

cdef extern from "crc32c.h" nogil:
    bint HAS_CRC32C
    uint32_t extend_crc32c(uint32_t seed, const uint8_t* at, size_t size)

cdef extern from * nogil:
    void __builtin_prefetch(const void* address)

cdef enum:
    CACHE_LINE_BYTES = 64
    BUFFER_BYTES_MIN = 4096
    SIGN_BIT = 63  # Of an int64.

cdef enum:  # Protobuf's encoding.
    TAG_BYTES = 1  # For fields 1 to 15.
    WIRE_TYPE_BITS = 3  # The low bits of a tag; the others are the field's number.
    VARINT_BITS = 7  # In each byte, lowest first.
    VARINT_MASK = 0x7F
    VARINT_MORE = 0x80  # Set in each byte but the last.
    VARINT_BYTES_MAX = 10

cdef struct Span:
    # Bytes that something else keeps alive. A missing span has no address and no size.
    const uint8_t* at
    size_t size

cdef struct Writer:
    uint8_t* at
    size_t room
    bint has_overflowed

cdef struct Buffer:
    # Owns its bytes, until ``free_buffer``. A zeroed buffer is empty.
    uint8_t* at
    size_t size, capacity
    bint has_failed  # Memory ran out.


# ----- spans

cdef inline Span missing() noexcept nogil:
    return Span(NULL, 0)

cdef inline bint is_missing(Span span) noexcept nogil:
    return span.at == NULL

cdef inline Span span_of(bytes data) noexcept:
    """Return an object's bytes, or a missing span for None."""
    if data is None:
        return missing()
    return Span(<const uint8_t*>PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))

cdef inline Span borrow(object owner, Py_buffer* view) except *:
    """Return a buffer's bytes, which stay valid until ``PyBuffer_Release(view)``."""
    PyObject_GetBuffer(owner, view, PyBUF_SIMPLE)
    return Span(<const uint8_t*>view.buf, view.len)

cdef inline bytes bytes_of(Span span):
    return PyBytes_FromStringAndSize(<const char*>span.at, span.size)

cdef inline Span part(Span span, uint64_t offset, uint64_t size) noexcept nogil:
    # ``offset + size`` could overflow.
    if span.at == NULL or offset > span.size or size > span.size - offset:
        return missing()
    return Span(span.at + offset, size)

cdef inline Span rest(Span span, uint64_t offset) noexcept nogil:
    return part(span, offset, span.size - offset)

cdef inline int compare(Span a, Span b) noexcept nogil:
    """Order two spans as ``bytes`` does; only the sign of the result matters."""
    cdef size_t shared = a.size if a.size < b.size else b.size
    cdef int order = memcmp(a.at, b.at, shared) if shared else 0
    return order if order else (a.size > b.size) - (a.size < b.size)

cdef inline bint equals(Span a, Span b) noexcept nogil:
    return a.size == b.size and compare(a, b) == 0

cdef inline void prefetch(Span span) noexcept nogil:
    """Start loading bytes into the processor's cache. This has no other effect."""
    cdef size_t line
    for line in range((span.size + CACHE_LINE_BYTES - 1) // CACHE_LINE_BYTES):
        __builtin_prefetch(span.at + CACHE_LINE_BYTES * line)

cdef inline uint32_t crc32c(uint32_t seed, Span span) noexcept nogil:
    return extend_crc32c(seed, span.at, span.size)


# ----- numbers at an offset; the kernels run only on little-endian processors

cdef inline uint64_t little_endian(
    Span span, uint64_t offset, size_t size
) noexcept nogil:
    cdef uint64_t number = 0
    if 0 < size <= sizeof(number) and size <= span.size and offset <= span.size - size:
        memcpy(&number, span.at + offset, size)
    return number

cdef inline uint64_t big_endian(Span span, uint64_t offset, size_t size) noexcept nogil:
    cdef uint64_t number = 0
    cdef size_t index
    if size <= span.size and offset <= span.size - size:
        for index in range(size):
            number = number << 8 | span.at[offset + index]
    return number

cdef inline uint8_t byte_at(Span span, uint64_t offset) noexcept nogil:
    return span.at[offset] if offset < span.size else 0


# ----- protobuf. Each function advances the span only if it returns True.

cdef inline bint take(Span* span, uint64_t size, Span* taken) noexcept nogil:
    taken[0] = part(span[0], 0, size)
    if is_missing(taken[0]):
        return False
    span[0] = Span(span.at + size, span.size - size)
    return True

cdef inline bint take_varint(Span* span, uint64_t* number) noexcept nogil:
    """Read a varint in its shortest form."""
    cdef size_t index
    cdef uint8_t byte
    number[0] = 0
    for index in range(min(span.size, <size_t>VARINT_BYTES_MAX)):
        byte = span.at[index]
        number[0] |= <uint64_t>(byte & VARINT_MASK) << VARINT_BITS * index
        if byte < VARINT_MORE:
            # A final zero is padding, and the tenth byte has room for only one bit.
            if (index and not byte) or (index == VARINT_BYTES_MAX - 1 and byte > 1):
                break
            span[0] = Span(span.at + index + 1, span.size - index - 1)
            return True
    number[0] = 0
    return False

cdef inline bint take_number(Span* span, uint8_t tag, uint64_t* number) noexcept nogil:
    """Read a varint field if it comes next; otherwise its value is 0."""
    cdef Span after = rest(span[0], TAG_BYTES)
    number[0] = 0
    if is_missing(after) or span.at[0] != tag or not take_varint(&after, number):
        return False
    span[0] = after
    return True

cdef inline bint take_field(Span* span, uint8_t tag, Span* field) noexcept nogil:
    """Read a length-delimited field if it comes next; otherwise it is missing."""
    cdef Span after = span[0]
    cdef uint64_t size
    field[0] = missing()
    if not take_number(&after, tag, &size) or not take(&after, size, field):
        return False
    span[0] = after
    return True

cdef inline size_t varint_size(uint64_t number) noexcept nogil:
    cdef size_t size = 1
    while number >= VARINT_MORE:
        number >>= VARINT_BITS
        size += 1
    return size

cdef inline size_t number_size(uint64_t number) noexcept nogil:
    """Return the size of a varint field with a tag of one byte."""
    return TAG_BYTES + varint_size(number)

cdef inline size_t field_size(size_t size) noexcept nogil:
    """Return the size of a length-delimited field with a tag of one byte."""
    return TAG_BYTES + varint_size(size) + size


# ----- writing

cdef inline bytes blank(size_t size, Writer* writer):
    """Return a new object, which ``writer`` must fill before Python code sees it."""
    cdef bytes data = PyBytes_FromStringAndSize(NULL, size)
    writer[0] = Writer(<uint8_t*>PyBytes_AS_STRING(data), size, False)
    return data

cdef inline int finish(Writer* writer) except -1:
    """Raise unless the writer has filled its object exactly."""
    if writer.has_overflowed or writer.room:
        raise AssertionError("a kernel miscalculated the size of its output")
    return 0

cdef inline uint8_t* _reserve(Writer* writer, size_t size) noexcept nogil:
    cdef uint8_t* start = writer.at
    if size > writer.room:
        writer.has_overflowed = True
        return NULL
    writer.at += size
    writer.room -= size
    return start

cdef inline Span written_since(const Writer* writer, Writer earlier) noexcept nogil:
    """Return what was written after ``earlier`` was copied from the same writer."""
    return Span(earlier.at, earlier.room - writer.room)

cdef inline void put_span(Writer* writer, Span span) noexcept nogil:
    cdef uint8_t* start = _reserve(writer, span.size)
    if start != NULL and span.size:
        memcpy(start, span.at, span.size)

cdef inline void put_zeros(Writer* writer, size_t size) noexcept nogil:
    cdef uint8_t* start = _reserve(writer, size)
    if start != NULL:
        memset(start, 0, size)

cdef inline void put_byte(Writer* writer, uint8_t byte) noexcept nogil:
    cdef uint8_t* start = _reserve(writer, 1)
    if start != NULL:
        start[0] = byte

cdef inline void put_little_endian(
    Writer* writer, uint64_t number, size_t size
) noexcept nogil:
    put_span(writer, part(Span(<const uint8_t*>&number, sizeof(number)), 0, size))

cdef inline void put_big_endian(
    Writer* writer, uint64_t number, size_t size
) noexcept nogil:
    cdef uint8_t* start = _reserve(writer, size)
    while start != NULL and size:
        size -= 1
        start[size] = <uint8_t>number
        number >>= 8

cdef inline void put_varint(Writer* writer, uint64_t number) noexcept nogil:
    while number >= VARINT_MORE:
        put_byte(writer, <uint8_t>(number | VARINT_MORE))
        number >>= VARINT_BITS
    put_byte(writer, <uint8_t>number)

cdef inline void put_number(
    Writer* writer, uint8_t tag, uint64_t number
) noexcept nogil:
    put_byte(writer, tag)
    put_varint(writer, number)

cdef inline void put_field(Writer* writer, uint8_t tag, Span field) noexcept nogil:
    put_number(writer, tag, field.size)
    put_span(writer, field)


# ----- output whose size is not known in advance

cdef inline Buffer empty_buffer() noexcept nogil:
    return Buffer(NULL, 0, 0, False)

cdef inline void free_buffer(Buffer* buffer) noexcept nogil:
    free(buffer.at)
    buffer[0] = empty_buffer()

cdef inline Writer extend(Buffer* buffer, size_t size) noexcept nogil:
    """Add bytes for the writer to fill. Earlier spans and writers become invalid."""
    cdef size_t capacity = max(
        2 * buffer.capacity, buffer.size + size, <size_t>BUFFER_BYTES_MIN
    )
    cdef uint8_t* moved
    if buffer.at == NULL or size > buffer.capacity - buffer.size:
        moved = <uint8_t*>realloc(buffer.at, capacity) if capacity >= size else NULL
        if moved == NULL:
            buffer.has_failed = True
            return Writer(NULL, 0, True)
        buffer.at = moved
        buffer.capacity = capacity
    buffer.size += size
    return Writer(buffer.at + buffer.size - size, size, False)

cdef inline Span contents(const Buffer* buffer) noexcept nogil:
    return Span(buffer.at, buffer.size)

cdef inline bytes buffer_bytes(const Buffer* buffer):
    if buffer.has_failed:
        raise MemoryError
    return bytes_of(contents(buffer))
