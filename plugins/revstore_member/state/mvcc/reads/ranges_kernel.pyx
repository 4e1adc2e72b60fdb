"""Merges, sifts and frames the rows of a range; see ``layers``.

A merge of lent rows keeps the GIL, runs no Python code and allocates no container, so
they cannot change under it. Only the merging thread changes the overlays.
"""

cimport cython
from cpython.buffer cimport PyBuffer_Release
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from revstore.common.spans cimport (
    SIGN_BIT, Span, Writer, big_endian, blank, borrow, byte_at, bytes_of, compare,
    equals, field_size, finish, is_missing, missing, part, put_field, put_span, rest,
    span_of, take_field, take_number, take_varint,
)
from revstore.proto.field_tags cimport KV_CREATE, KV_KEY, KV_MOD, KV_VALUE, KV_VERSION
from revstore_member.state.mvcc.rows.formats cimport (
    DELETION_FLAG, NUMBER_BYTES, TERMINATOR_BYTES, prefix_size, put_prefix,
)
from revstore_member.state.mvcc.rows.runs cimport (
    Row, Run, advance, begin, is_below, successor,
)

cdef enum:
    # A merge ends after this many keys without a live row.
    SKIPPED_MAX = 4096
    FRAMED_ROWS_MAX = 512
    RANGE_KVS = 0x12  # The tag of RangeResponse.kvs.

cdef object UNCHANGED = object()


@cython.final
@cython.internal
cdef class Changes:
    """A position among an overlay's changed keys; see ``Overlay.for_merge``."""

    cdef list keys
    cdef dict changes
    cdef Py_ssize_t index
    cdef bytes key  # None at the end.

    def __cinit__(self, list keys not None, dict changes not None, bytes lo):
        cdef Py_ssize_t end = len(keys)
        cdef Py_ssize_t middle
        self.keys = keys
        self.changes = changes
        while self.index < end:
            middle = (self.index + end) // 2
            if compare(span_of(keys[middle]), span_of(lo)) < 0:
                self.index = middle + 1
            else:
                end = middle
        self.key = keys[self.index] if self.index < len(keys) else None

    cdef object take(self, revision):
        """Return the current key's row, None or ``UNCHANGED``, and move on."""
        change = self.changes.get(self.key, UNCHANGED)
        self.index += 1
        self.key = self.keys[self.index] if self.index < len(self.keys) else None
        if revision is None or change is UNCHANGED:
            return change
        event = latest_event(change, revision) if type(change) is list else change
        if event is not None and event.revision <= revision:
            return None if event.deleted else event.kv
        return UNCHANGED


cdef object latest_event(list events, revision):
    """Return the last event at or before a revision, or None."""
    cdef Py_ssize_t first = 0
    cdef Py_ssize_t end = len(events)
    cdef Py_ssize_t middle
    while first < end:
        middle = (first + end) // 2
        if events[middle].revision <= revision:
            first = middle + 1
        else:
            end = middle
    return events[first - 1] if first else None


@cython.final
cdef class Merge:
    """One page. ``lent`` and ``scanned`` return its rows, a resume key and its size.

    Python: ``layers.Layers._merge_in_python``.
    """

    cdef list overlays, rows
    # A scan's chunks. The earlier one is kept because the last key may point into it.
    cdef list pairs, earlier_pairs
    cdef object revision, chunks
    cdef size_t limit, bytes_max, size, count
    cdef bint keys_only
    cdef bytes resume
    cdef Run run
    cdef Span* unframed  # Set during ``framed``, which copies no row on its own.
    cdef Span last_live_key

    def __cinit__(
        self, overlays, bytes lo, revision, size_t limit, size_t bytes_max, keys_only
    ):
        """``overlays`` are the results of ``Overlay.for_merge``, oldest first."""
        self.overlays = [Changes(keys, changes, lo) for keys, changes in overlays]
        self.revision = revision
        self.limit = limit
        self.bytes_max = bytes_max
        self.keys_only = keys_only
        self.rows = []

    def lent(self, uint32_t seed, list starts, bytes hi, size_t limit, data, list runs):
        """Verify and merge lent rows."""
        cdef Py_buffer view
        self.run.data = borrow(data, &view)
        try:
            if not self.fill_from_run(seed, starts[0], hi, limit, runs[0]):
                return "damage"
        finally:
            PyBuffer_Release(&view)
        return self.rows, self.resume, self.size

    def framed(
        self, uint32_t seed, list starts, bytes hi, size_t limit, data, list runs
    ):
        """Like ``lent``, but encode the rows, with their values, as a response's kvs.

        Returns those bytes, the number of rows, the last one's key and a resume key.
        """
        cdef Span[FRAMED_ROWS_MAX] unframed
        cdef Py_buffer view
        self.limit = min(self.limit, <size_t>FRAMED_ROWS_MAX)
        self.run.data = borrow(data, &view)
        self.unframed = unframed
        try:
            if not self.fill_from_run(seed, starts[0], hi, limit, runs[0]):
                return "damage"
            kvs = frame_spans(unframed, self.count)
            last = bytes_of(self.last_live_key) if self.count else b""
        finally:
            self.unframed = NULL
            PyBuffer_Release(&view)
        return kvs, self.count, last, self.resume

    cdef bint fill_from_run(
        self, uint32_t seed, bytes lo, bytes hi, size_t limit, bytes places
    ) except -1:
        self.run.places = span_of(places)
        self.run.hi = span_of(hi)
        self.run.seed = seed
        return begin(&self.run, span_of(lo), limit) and self.fill()

    def scanned(self, chunks, bytes hi):
        """Merge the verified chunks of a scan that has the same limit."""
        self.chunks = chunks
        self.pairs = []
        self.run.hi = span_of(hi)
        self.run.stop = self.limit
        self.load_pair()
        if not self.fill():
            return "damage"
        return self.rows, self.resume, self.size

    cdef int load_pair(self) except -1:
        self.run.row = Row(missing(), missing())
        if self.run.index == <size_t>len(self.pairs):
            self.run.stop -= self.run.index
            self.run.index = 0
            self.run.is_cut = self.run.stop == 0
            self.earlier_pairs = self.pairs
            self.pairs = [] if self.run.is_cut else next(self.chunks, [])
        if self.pairs:
            pair = <tuple?>self.pairs[self.run.index]
            self.run.row = Row(span_of(pair[0]), span_of(pair[1]))
        return 0

    cdef Span next_key(self) except *:
        """Return the lowest key that remains in the range, or a missing span."""
        # A missing key is no bound for ``is_below``, so any change precedes it.
        cdef Span key = self.run.row.key
        cdef Changes overlay
        for overlay in self.overlays:
            if overlay.key is not None and is_below(span_of(overlay.key), key):
                if is_below(span_of(overlay.key), self.run.hi):
                    key = span_of(overlay.key)
        return key

    cdef bint fill(self) except -1:
        """Merge until the page is full; return False for a damaged row."""
        cdef Span key = self.next_key()
        cdef Span last
        cdef size_t skipped = 0
        cdef bint is_stored
        cdef Changes overlay
        while not is_missing(key):
            is_stored = (
                not is_missing(self.run.row.key) and equals(self.run.row.key, key)
            )
            # Every overlay moves past the key, and the newest change wins.
            row = UNCHANGED
            for overlay in self.overlays:
                if overlay.key is not None and equals(span_of(overlay.key), key):
                    change = overlay.take(self.revision)
                    row = row if change is UNCHANGED else change
            if row is None or (row is UNCHANGED and not is_stored):
                skipped += 1
            elif self.add(row):
                self.count += 1
                self.last_live_key = key
            else:
                return False
            if is_stored and self.pairs is not None:
                self.run.index += 1
                self.load_pair()
            elif is_stored and not advance(&self.run):
                return False
            last = key
            key = self.next_key()
            # After a cut, stored rows that were not read may precede the next key.
            if self.run.is_cut or (not is_missing(key) and self.is_full(skipped)):
                self.resume = successor(last)
                break
        return True

    cdef inline bint is_full(self, size_t skipped) noexcept:
        if skipped >= SKIPPED_MAX:
            return True
        return self.count >= self.limit or self.size >= self.bytes_max

    cdef bint add(self, row) except -1:
        """Add an overlay's row, or the stored one for ``UNCHANGED``."""
        cdef Span source = self.run.row.value if row is UNCHANGED else span_of(row)
        self.size += source.size
        if self.unframed != NULL:
            # An overlay keeps its rows alive, and ``is_full`` bounds the count.
            self.unframed[self.count] = source
            return True
        if self.keys_only:
            row = without_value(source)
        elif row is UNCHANGED and self.pairs is None:
            row = bytes_of(source)
        elif row is UNCHANGED:
            row = self.pairs[self.run.index][1]
        self.rows.append(row)
        return row is not None


cdef bytes frame_spans(Span* rows, size_t count):
    cdef size_t size = 0
    cdef size_t index
    cdef Writer writer
    for index in range(count):
        size += field_size(rows[index].size)
    cdef bytes kvs = blank(size, &writer)
    for index in range(count):
        put_field(&writer, RANGE_KVS, rows[index])
    finish(&writer)
    return kvs


def count_delta(list keys, dict changes, set fresh, revision):
    """Python: ``overlay.Overlay.count_delta``."""
    cdef Changes overlay = Changes(keys, changes, b"")
    cdef Py_ssize_t delta = 0
    for key in keys:
        row = overlay.take(revision)
        if row is not UNCHANGED:
            delta += (row is not None) - (key not in fresh)
    return delta


def strip_values(list rows):
    """Python: ``records.strip_values``."""
    cdef list stripped = [without_value(span_of(row)) for row in rows]
    return "damage" if None in stripped else stripped


def pair_bytes(list rows):
    """Python: ``records.pair_bytes``."""
    cdef uint64_t total = 0
    cdef uint64_t create, mod
    cdef Span row, tail, key, value
    for stored in rows:
        row = span_of(stored)
        tail = after_version(row, &create, &mod)
        if is_missing(tail) or not take_field(&row, KV_KEY, &key):
            return "damage"
        total += key.size
        if byte_at(tail, 0) == KV_VALUE:
            if not take_field(&tail, KV_VALUE, &value):
                return "damage"
            total += value.size
    return total


def first_changes_after(list row_keys, uint64_t revision):
    """Python: ``past_pages._first_changes_after``."""
    cdef dict changes = {}
    cdef Span row_key, escaped
    cdef uint64_t main
    for stored in row_keys:
        row_key = span_of(stored)
        escaped = part(row_key, 0, row_key.size - TERMINATOR_BYTES - NUMBER_BYTES)
        if is_missing(escaped):
            return "damage"
        main = big_endian(row_key, row_key.size - NUMBER_BYTES, NUMBER_BYTES)
        if main > revision:
            changes.setdefault(unescaped(escaped), main)
    return changes


cdef bytes unescaped(Span escaped):
    cdef size_t index
    for index in range(escaped.size):
        if not byte_at(escaped, index):
            return bytes_of(escaped).replace(b"\x00\xff", b"\x00")
    return bytes_of(escaped)


def replaced_keys(dict walks):
    """Python: ``past_pages._replaced_keys``."""
    cdef list row_keys = []
    cdef bytes key
    cdef uint64_t main
    cdef Writer writer
    for key, main in walks.items():
        row_key = blank(prefix_size(main) + len(key), &writer)
        put_prefix(&writer, main)
        put_span(&writer, span_of(key))
        finish(&writer)
        row_keys.append(row_key)
    return row_keys


def sift(list keys, rows, uint64_t revision, bint ends_at_creation):
    """Python: ``past_pages._sift``."""
    cdef list live = []
    cdef dict walks = {}
    cdef size_t size = 0
    cdef bytes row
    cdef uint64_t create, mod
    cdef Py_ssize_t index
    for index in range(len(keys)):
        row = rows[index]
        if row is None:
            continue
        size += len(row)
        if is_missing(after_version(span_of(row), &create, &mod)) or mod >> SIGN_BIT:
            return "damage"
        if mod <= revision:
            live.append((keys[index], row))
        elif not ends_at_creation or create <= revision:
            walks[keys[index]] = mod
    return live, walks, size


def created_and_deleted(list pairs):
    """Python: ``past_counts._created_and_deleted``."""
    cdef list created = []
    cdef list deleted = []
    cdef bytes row_key, encoded
    cdef Span key, value
    cdef uint64_t replaced
    cdef size_t size
    cdef bint is_deletion
    for pair in pairs:
        row_key, encoded = pair
        size = byte_at(span_of(row_key), 0)
        value = span_of(encoded)
        replaced = 0
        key = rest(span_of(row_key), size + 1)
        is_deletion = value.size and byte_at(span_of(row_key), size) & DELETION_FLAG
        if is_missing(key) or (value.size and not take_varint(&value, &replaced)):
            return "damage"
        if is_deletion and replaced:
            deleted.append(bytes_of(value))
        elif not is_deletion and not replaced:
            created.append(bytes_of(key))
    return created, deleted


def frame(uint8_t tag, list messages, bytes head, bytes tail):
    """Python: ``records.messages_field``."""
    cdef size_t size = len(head) + len(tail)
    cdef Writer writer
    cdef bytes message
    for message in messages:
        size += field_size(len(message))
    cdef bytes framed = blank(size, &writer)
    put_span(&writer, span_of(head))
    for message in messages:
        put_field(&writer, tag, span_of(message))
    put_span(&writer, span_of(tail))
    finish(&writer)
    return framed


cdef Span after_version(Span row, uint64_t* create, uint64_t* mod) noexcept:
    """Return what follows a live row's version, or a missing span."""
    cdef Span key
    cdef uint64_t number
    take_field(&row, KV_KEY, &key)
    if take_number(&row, KV_CREATE, create) and take_number(&row, KV_MOD, mod):
        if take_number(&row, KV_VERSION, &number):
            return row
    return missing()


cdef bytes without_value(Span row):
    """Return None unless the row is well-formed."""
    cdef uint64_t create, mod
    cdef Writer writer
    cdef Span tail = after_version(row, &create, &mod)
    cdef Span value
    cdef Span head = part(row, 0, row.size - tail.size)
    if is_missing(tail):
        return None
    if byte_at(tail, 0) == KV_VALUE and not take_field(&tail, KV_VALUE, &value):
        return None
    cdef bytes stripped = blank(head.size + tail.size, &writer)
    put_span(&writer, head)
    put_span(&writer, tail)
    finish(&writer)
    return stripped
