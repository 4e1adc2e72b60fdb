"""The stored formats of ``changes``, ``records`` and ``tables``."""

from libc.stdint cimport uint64_t

from revstore.common.spans cimport (
    SIGN_BIT, Span, Writer, big_endian, byte_at, equals, is_missing, part,
    put_big_endian, put_byte, put_zeros, rest, take_field, take_number, take_varint,
)
from revstore.proto.field_tags cimport KV_CREATE, KV_KEY, KV_MOD, KV_VERSION
from revstore_member.state.mvcc.rows.runs cimport Row

cdef enum:
    NUMBER_BYTES = 8
    # A key of etcd: main revision, "_", sub revision, and "t" for a deletion.
    LOG_SUB_AT = 9
    LOG_KEY_BYTES = 17
    # A key of VERSIONS: the escaped user key, a terminator, and a main revision.
    TERMINATOR_BYTES = 2
    ESCAPE = 0xFF  # Follows each zero in the user key, to tell it from a terminator.
    # CHANGES packs a flag below each main revision, and below each sub revision.
    FLAG_BITS = 1
    DELETION_FLAG = 1
    INDEXED_FLAG = 1

cdef struct Position:
    uint64_t main, sub

cdef struct Change:  # See ``changes.Change``.
    Position at
    uint64_t replaced
    Span key
    bint is_deletion, is_indexed

cdef struct Stored:  # The fields of a KeyValue.
    Span key
    uint64_t mod, version


cdef inline bint decode_change(Row row, Change* change) noexcept nogil:
    cdef size_t size = byte_at(row.key, 0)
    cdef uint64_t packed = 0
    cdef uint64_t number = big_endian(row.key, 1, size)
    cdef Span suffix = rest(row.key, 1 + size)
    change[0] = Change(Position(number >> FLAG_BITS, 0), 0, suffix, False, False)
    if size > NUMBER_BYTES or is_missing(suffix):
        return False
    if not row.value.size:
        # ``changes.FIRST_PUT``; a deletion's value is never empty.
        return not number & DELETION_FLAG
    if not take_varint(&row.value, &change.replaced):
        return False
    if change.replaced >= change.at.main:
        return False
    if number & DELETION_FLAG:
        change.at.sub = big_endian(suffix, 0, NUMBER_BYTES)
        change.key = row.value
        change.is_deletion = change.is_indexed = True
        return suffix.size == NUMBER_BYTES
    if not take_varint(&row.value, &packed):
        return False
    change.at.sub = packed >> FLAG_BITS
    change.is_indexed = packed & INDEXED_FLAG
    return True


cdef inline bint decode_row(Span row, Stored* stored) noexcept nogil:
    cdef uint64_t create
    take_field(&row, KV_KEY, &stored.key)
    return (
        take_number(&row, KV_CREATE, &create)
        and take_number(&row, KV_MOD, &stored.mod)
        and take_number(&row, KV_VERSION, &stored.version)
        and not stored.mod >> SIGN_BIT
    )


cdef inline void put_log_key(
    Writer* writer, uint64_t main, uint64_t sub, bint is_deletion
) noexcept nogil:
    put_big_endian(writer, main, NUMBER_BYTES)
    put_byte(writer, c"_")
    put_big_endian(writer, sub, NUMBER_BYTES)
    if is_deletion:
        put_byte(writer, c"t")


cdef inline size_t prefix_size(uint64_t main) noexcept nogil:
    cdef size_t size = 0
    while size < NUMBER_BYTES and main << FLAG_BITS >> 8 * size:
        size += 1
    return 1 + size


cdef inline void put_prefix(Writer* writer, uint64_t main) noexcept nogil:
    cdef size_t size = prefix_size(main) - 1
    put_byte(writer, size)
    put_big_endian(writer, main << FLAG_BITS, size)


cdef inline size_t version_key_size(Span key) noexcept nogil:
    cdef size_t size = key.size + TERMINATOR_BYTES + NUMBER_BYTES
    cdef size_t index
    for index in range(key.size):
        size += byte_at(key, index) == 0
    return size


cdef inline void put_version_key(
    Writer* writer, Span key, uint64_t main
) noexcept nogil:
    cdef size_t index
    for index in range(key.size):
        put_byte(writer, byte_at(key, index))
        if not byte_at(key, index):
            put_byte(writer, ESCAPE)
    put_zeros(writer, TERMINATOR_BYTES)
    put_big_endian(writer, main, NUMBER_BYTES)


cdef inline uint64_t indexed_revision(Span found, Span sought) noexcept nogil:
    """Return the revision in a key of VERSIONS, or 0 if it is another user key's."""
    cdef size_t at = sought.size - NUMBER_BYTES
    if found.size != sought.size or not equals(part(found, 0, at), part(sought, 0, at)):
        return 0
    return big_endian(found, at, NUMBER_BYTES)
