"""Turns batches of rows into a store's rows; see ``log_loader`` and ``refill``.

Each function declines rows that are out of order or not encoded as usual.
"""

from libc.stdint cimport uint32_t, uint64_t

from revstore.common.spans cimport (
    SIGN_BIT, Span, Writer, big_endian, blank, byte_at, bytes_of, compare, crc32c,
    equals, finish, is_missing, missing, part, put_big_endian, put_byte,
    put_little_endian, put_span, put_varint, put_zeros, rest, span_of, take, take_field,
    take_number,
)
from revstore.proto.field_tags cimport (
    KV_CREATE, KV_KEY, KV_LEASE, KV_MOD, KV_VALUE, KV_VERSION,
)
from revstore_member.state.mvcc.rows.builders cimport (
    Builder, add_item, begin_column, end_column, end_item,
)
from revstore_member.state.mvcc.rows.columns cimport Items, item, items_of
from revstore_member.state.mvcc.rows.formats cimport (
    FLAG_BITS, LOG_KEY_BYTES, LOG_SUB_AT, NUMBER_BYTES, put_log_key, put_version_key,
)
from revstore_member.state.mvcc.rows.runs cimport CHECKSUM_BYTES

from revstore_member.state.mvcc.rows import changes
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.bulk.batches import Column, RowBatch

cdef enum:
    # A sort key: the user key in groups, main revision, sub revision, deletion.
    GROUP_BYTES = 16
    POSITION_BYTES = 17
    AFTER_MAIN_BYTES = 9

cdef enum:
    CURRENT, REPLACED, SUPERSEDED, CHANGES, VERSIONS, LEASE_KEY, OUTPUTS

cdef tuple NAMES = (
    tables.CURRENT, tables.REPLACED, tables.SUPERSEDED,
    tables.CHANGES, tables.VERSIONS, tables.LEASE_KEY,
)
cdef uint64_t INDEX_EVERY = changes.INDEX_EVERY
cdef uint64_t SIGN = 1ULL << SIGN_BIT

cdef struct Record:
    Span row, key  # The row is missing if there is no record.
    uint64_t mod, version, lease

cdef struct Change:
    Record record
    uint64_t main, sub
    bint is_deletion, is_indexed

cdef struct Output:
    Builder keys, values


def examine(rows, bytes floor, uint32_t seed, uint32_t mask):
    """Python: ``refill._examine``."""
    cdef Items keys = items_of(rows.keys)
    cdef Items values = items_of(rows.values)
    cdef Span last = span_of(floor)
    cdef Span key
    cdef Writer writer
    cdef bytes encoded = blank(CHECKSUM_BYTES * keys.count, &writer)
    cdef uint64_t checksum_sum = 0
    cdef uint64_t checksum
    cdef size_t key_bytes_min = keys.data.size
    cdef size_t key_bytes_max = 0
    cdef size_t index
    for index in range(keys.count):
        key = item(&keys, index)
        if compare(key, last) < (index > 0):
            return "damage"
        last = key
        key_bytes_min = min(key_bytes_min, key.size)
        key_bytes_max = max(key_bytes_max, key.size)
        checksum = crc32c(crc32c(seed, key), item(&values, index)) ^ mask
        checksum_sum += checksum
        put_little_endian(&writer, checksum, CHECKSUM_BYTES)
    finish(&writer)
    return encoded, checksum_sum, key_bytes_min, key_bytes_max


def stored_pairs(rows, bytes prefix, bytes suffixes):
    """Python: ``refill._StoredRows.pairs``."""
    cdef Items keys = items_of(rows.keys)
    cdef Items values = items_of(rows.values)
    cdef list pairs = []
    cdef Span suffix
    cdef size_t index
    for index in range(keys.count):
        suffix = part(span_of(suffixes), CHECKSUM_BYTES * index, CHECKSUM_BYTES)
        key = joined(span_of(prefix), item(&keys, index))
        pairs.append((key, joined(item(&values, index), suffix)))
    return pairs


cdef inline bytes joined(Span head, Span tail):
    cdef Writer writer
    cdef bytes data = blank(head.size + tail.size, &writer)
    put_span(&writer, head)
    put_span(&writer, tail)
    return data


def sort_keys(rows, bytes last_row_key):
    """Python: ``log_loader.sort_keys``."""
    cdef Items keys = items_of(rows.keys)
    cdef Items values = items_of(rows.values)
    cdef Span last = span_of(last_row_key)
    cdef Span key, row_key
    cdef Builder out
    cdef size_t size = 0
    cdef size_t index
    for index in range(keys.count):
        row_key = item(&keys, index)
        if compare(row_key, last) <= 0:
            return "row"
        if not LOG_KEY_BYTES <= row_key.size <= LOG_KEY_BYTES + 1:
            return "row"
        last = row_key
        key = user_key(item(&values, index))
        if is_missing(key):
            return "row"
        size += (key.size // GROUP_BYTES + 1) * (GROUP_BYTES + 1) + POSITION_BYTES
    buffers = begin_column(&out, keys.count, size)
    for index in range(keys.count):
        row_key = item(&keys, index)
        put_groups(&out.data, user_key(item(&values, index)))
        put_span(&out.data, part(row_key, 0, NUMBER_BYTES))
        put_span(&out.data, part(row_key, LOG_SUB_AT, NUMBER_BYTES))
        put_byte(&out.data, row_key.size > LOG_KEY_BYTES)
        end_item(&out)
    return Column(*end_column(&out, buffers))


def derive(rows, bytes live_row, bytes following):
    """Python: ``log_loader._derive``."""
    cdef Items keys = items_of(rows.keys)
    cdef Items values = items_of(rows.values)
    cdef Output[<int>OUTPUTS] outputs
    cdef Record live
    cdef Span next_key
    cdef size_t index
    live.row = missing()
    if live_row is not None and not parse_put(span_of(live_row), &live):
        return "row"
    buffers = begin_outputs(outputs, &keys, values.data.size + live.row.size)
    for index in range(keys.count):
        next_key = (
            item(&keys, index + 1) if index + 1 < keys.count else span_of(following)
        )
        if not add_row(
            outputs, &live, item(&keys, index), item(&values, index), next_key
        ):
            return "row"
    next_live_row = None if is_missing(live.row) else bytes_of(live.row)
    return end_outputs(outputs, buffers), next_live_row


cdef list begin_outputs(Output* outputs, const Items* keys, size_t row_bytes):
    # Only escaping makes a key, or a value in CHANGES, longer than its sort key.
    cdef size_t key_bytes = 2 * keys.data.size
    cdef size_t value_bytes
    cdef list buffers = []
    cdef int index
    for index in range(OUTPUTS):
        value_bytes = (
            row_bytes if index in (CURRENT, REPLACED, SUPERSEDED) else key_bytes
        )
        buffers.append((
            begin_column(&outputs[index].keys, keys.count, key_bytes),
            begin_column(&outputs[index].values, keys.count, value_bytes),
        ))
    return buffers


cdef dict end_outputs(Output* outputs, list buffers):
    cdef dict batches = {}
    cdef int index
    for index in range(OUTPUTS):
        key_buffers, value_buffers = buffers[index]
        batches[NAMES[index]] = RowBatch(
            Column(*end_column(&outputs[index].keys, key_buffers)),
            Column(*end_column(&outputs[index].values, value_buffers)),
        )
    return batches


cdef bint add_row(
    Output* outputs, Record* live, Span sort_key, Span row, Span next_key
) noexcept nogil:
    """Return False to decline.

    Python: ``log_loader._Deriver.add``.
    """
    cdef Change change
    if not parse_change(sort_key, row, &change):
        return False
    # Only a key's last change in a revision counts; see ``write``.
    if differ_only_at_end(sort_key, next_key, AFTER_MAIN_BYTES):
        writer = &outputs[SUPERSEDED].keys.data
        put_log_key(writer, change.main, change.sub, change.is_deletion)
        end_row(&outputs[SUPERSEDED], missing(), row)
        return True
    change.is_indexed = change.is_deletion or (
        not is_missing(live.row) and change.record.version % INDEX_EVERY == 0
    )
    if change.is_indexed:
        put_version_key(&outputs[VERSIONS].keys.data, change.record.key, change.main)
        end_row(&outputs[VERSIONS], missing(), missing())
    if not is_missing(live.row):
        put_revision(&outputs[REPLACED].keys.data, change.main << FLAG_BITS)
        end_row(&outputs[REPLACED], change.record.key, live.row)
    add_change(&outputs[CHANGES], &change, live)
    live[0] = change.record
    # After a key's last change, its live row is the current one.
    if not differ_only_at_end(sort_key, next_key, POSITION_BYTES):
        end_key(outputs, live)
    return True


cdef void add_change(
    Output* out, const Change* change, const Record* live
) noexcept nogil:
    cdef uint64_t replaced = 0 if is_missing(live.row) else live.mod
    put_revision(&out.keys.data, change.main << FLAG_BITS | change.is_deletion)
    if change.is_deletion:
        put_big_endian(&out.keys.data, change.sub, NUMBER_BYTES)
        put_varint(&out.values.data, replaced)
        end_row(out, missing(), change.record.key)
        return
    if change.sub or not is_missing(live.row):
        put_varint(&out.values.data, replaced)
        put_varint(&out.values.data, change.sub << FLAG_BITS | change.is_indexed)
    end_row(out, change.record.key, missing())


cdef void end_key(Output* outputs, Record* live) noexcept nogil:
    if is_missing(live.row):
        return
    end_row(&outputs[CURRENT], live.key, live.row)
    if live.lease:
        put_big_endian(&outputs[LEASE_KEY].keys.data, live.lease ^ SIGN, NUMBER_BYTES)
        end_row(&outputs[LEASE_KEY], live.key, missing())
    live.row = missing()


cdef inline void end_row(Output* out, Span key_end, Span value_end) noexcept nogil:
    add_item(&out.keys, key_end)
    add_item(&out.values, value_end)


# ----- parsing

cdef inline bint differ_only_at_end(Span a, Span b, size_t size) noexcept nogil:
    return equals(part(a, 0, a.size - size), part(b, 0, b.size - size))


cdef inline Span user_key(Span row) noexcept nogil:
    cdef Span key
    take_field(&row, KV_KEY, &key)
    return key


cdef bint parse_change(Span sort_key, Span row, Change* change) noexcept nogil:
    cdef Span position = rest(sort_key, sort_key.size - POSITION_BYTES)
    change.main = big_endian(position, 0, NUMBER_BYTES)
    change.sub = big_endian(position, NUMBER_BYTES, NUMBER_BYTES)
    change.is_deletion = byte_at(position, 2 * NUMBER_BYTES) != 0
    if (change.main | change.sub) & SIGN:
        return False
    if not change.is_deletion:
        return parse_put(row, &change.record) and change.record.mod == change.main
    change.record = Record(missing(), missing(), 0, 0, 0)
    return take_field(&row, KV_KEY, &change.record.key) and row.size == 0


cdef bint parse_put(Span row, Record* record) noexcept nogil:
    cdef uint64_t create
    cdef Span value
    record.row = row
    if not (
        take_field(&row, KV_KEY, &record.key)
        and take_number(&row, KV_CREATE, &create)
        and take_number(&row, KV_MOD, &record.mod)
        and take_number(&row, KV_VERSION, &record.version)
    ):
        return False
    take_field(&row, KV_VALUE, &value)
    take_number(&row, KV_LEASE, &record.lease)
    return row.size == 0


# ----- keys

cdef void put_groups(Writer* writer, Span key) noexcept nogil:
    cdef Span group
    while take(&key, GROUP_BYTES, &group):
        put_span(writer, group)
        put_byte(writer, GROUP_BYTES)
    put_span(writer, key)
    put_zeros(writer, GROUP_BYTES - key.size)
    put_byte(writer, key.size)


cdef void put_revision(Writer* writer, uint64_t number) noexcept nogil:
    cdef size_t size = 0
    while size < NUMBER_BYTES and number >> 8 * size:
        size += 1
    put_byte(writer, size)
    put_big_endian(writer, number, size)
