"""Turns pages of the history into events, a hash, or the keys to compact."""

from libc.stdint cimport uint32_t, uint64_t

from revstore.common.spans cimport (
    Span, Writer, big_endian, blank, bytes_of, crc32c, finish, little_endian, put_span,
    span_of, take_field,
)
from revstore.proto.field_tags cimport KV_KEY
from revstore_member.state.mvcc.rows.columns cimport Items, item, items_of
from revstore_member.state.mvcc.rows.formats cimport (
    LOG_KEY_BYTES, LOG_SUB_AT, NUMBER_BYTES, Change, decode_change, prefix_size,
    put_prefix, put_version_key, version_key_size,
)
from revstore_member.state.mvcc.rows.runs cimport Row

from revstore_member.state.mvcc.rows.records import decode_key
from revstore.types import Event


def events(page):
    """Python: ``log_pages.page_events``."""
    cdef Items keys = items_of(page.rows.keys)
    cdef Items rows = items_of(page.rows.values)
    cdef Items previous = items_of(page.previous)
    cdef list result = []
    cdef size_t index
    for index in range(keys.count):
        log_key = item(&keys, index)
        row = item(&rows, index)
        replaced = item(&previous, index)
        event = Event(
            big_endian(log_key, 0, NUMBER_BYTES),
            big_endian(log_key, LOG_SUB_AT, NUMBER_BYTES),
            key_of(row),
            bytes_of(row),
            log_key.size > LOG_KEY_BYTES,
            bytes_of(replaced) if replaced.size else None,
        )
        result.append(event)
    return result


def hash_page(running, page, rule):
    """Python: ``hashing.hash_page``."""
    cdef Items keys = items_of(page.rows.keys)
    cdef Items rows = items_of(page.rows.values)
    cdef Span ends = span_of(page.ends)
    cdef uint32_t crc = running.crc
    cdef bint has_live_row = running.has_live_row
    cdef bint is_hashed
    cdef uint64_t bound = rule.bound
    cdef uint64_t first_uncompacted = rule.compact_revision + 1
    cdef uint64_t end
    cdef dict unflushed = rule.unflushed
    cdef size_t index
    for index in range(keys.count):
        log_key = item(&keys, index)
        row = item(&rows, index)
        is_hashed = big_endian(log_key, 0, NUMBER_BYTES) >= first_uncompacted
        # A put before the compact revision is hashed only if its row is still live.
        if log_key.size == LOG_KEY_BYTES and not (is_hashed and has_live_row):
            end = little_endian(ends, index * NUMBER_BYTES, NUMBER_BYTES)
            if not end and unflushed:
                end = unflushed.get(key_of(row), 0)
            if not end or end > bound:
                is_hashed = has_live_row = True
        if is_hashed:
            crc = crc32c(crc32c(crc, log_key), row)
    return crc, has_live_row


def obsolete_keys(changes, finished, uint64_t goal):
    """Python: ``compaction.obsolete_keys``."""
    cdef Items keys = items_of(changes.keys)
    cdef Items values = items_of(changes.values)
    cdef list in_changes = []
    cdef list in_replaced = []
    cdef list in_versions = []
    cdef uint64_t first_unfinished = finished + 1
    cdef Change change
    cdef size_t index
    for index in range(keys.count):
        row = Row(item(&keys, index), item(&values, index))
        if not decode_change(row, &change):
            return "damage"
        if change.is_deletion and change.at.main < goal:
            in_changes.append(bytes_of(row.key))
        # An earlier pass kept only this deletion, not the row that it replaced.
        if change.at.main < first_unfinished:
            continue
        if change.replaced:
            in_changes.append(put_key(change.replaced, change.key))
            in_replaced.append(put_key(change.at.main, change.key))
        if change.is_indexed:
            in_versions.append(version_key(change.key, change.at.main))
    return [in_changes, in_replaced, in_versions]


cdef inline bytes key_of(Span row):
    cdef Span key
    if take_field(&row, KV_KEY, &key):
        return bytes_of(key)
    return decode_key(bytes_of(row))


cdef bytes put_key(uint64_t main, Span key):
    cdef Writer writer
    row_key = blank(prefix_size(main) + key.size, &writer)
    put_prefix(&writer, main)
    put_span(&writer, key)
    finish(&writer)
    return row_key


cdef bytes version_key(Span key, uint64_t main):
    cdef Writer writer
    row_key = blank(version_key_size(key), &writer)
    put_version_key(&writer, key, main)
    finish(&writer)
    return row_key
