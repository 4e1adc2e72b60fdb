"""Joins changes with their rows; see ``log_pages``.

A join finds each put's row by the walk that ``history`` describes. The searches of a
group advance together, one lookup each per round. The lookups go to lent trees, without
the GIL, or else to the read view.

Invariants:

1. A row is accepted only if it has the change's key and revision. Every put has a row,
   so a false miss or a wrong hint can only make the join decline.
2. A row is copied as soon as it is verified. The file is not read with the GIL.
3. While the file is borrowed, no Python code runs on this thread.
"""

cimport cython
from cpython.buffer cimport PyBuffer_Release
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, qsort
from libc.string cimport memset

from revstore.common.spans cimport (
    Buffer, Span, Writer, blank, borrow, bytes_of, compare, contents, crc32c, equals,
    extend, field_size, finish, free_buffer, is_missing, missing, part, put_field,
    put_little_endian, put_span, put_zeros, span_of, written_since,
)
from revstore.common.trees cimport (
    DOUBT, FIND_KEYS_MAX, FOUND, PLACE_BYTES, Outcome, TreeCalls, calls_of,
    has_declined, reason_of,
)
from revstore.proto.field_tags cimport KV_KEY
from revstore_member.state.mvcc.rows.columns cimport OFFSET_BYTES, Items, item, items_of
from revstore_member.state.mvcc.rows.formats cimport (
    LOG_KEY_BYTES, NUMBER_BYTES, Change, Position, Stored, decode_change, decode_row,
    indexed_revision, put_log_key, put_prefix, put_version_key, version_key_size,
)
from revstore_member.state.mvcc.rows.runs cimport Row, Run, begin, is_intact, unsealed

cdef enum:
    # As in ``changes`` and ``log_pages``.
    INDEX_EVERY = 16
    FIRST_GROUP_ROWS = 4
    GROUP_GROWTH = 8
    GROUP_ROWS_MAX = 256

cdef enum:
    KEYSPACES = 3
    SLOTS_PER_CHANGE = 3
    CRC_BITS = 32
    HINTS_MIN = 1 << 10
    HINTS_MAX = 1 << 20
    HINTS_PER_BUCKET = 4
    HINTS_PER_EVICTION = 16  # With more evictions, the table grows.
    HINTS_GROWTH = 4
    BUCKET_SHIFT = 40  # The high bits of a product are mixed best.
    PUTS_PER_WRONG_GUESS = 32
    GUESS_CREDIT_MAX = 4096

cdef enum Keyspace:  # In the order of ``log_pages.JOINED``.
    CURRENT
    REPLACED
    VERSIONS

cdef enum Lookup:  # What a search does next.
    GUESSED_ROW  # Like ``OLDER_ROW``, but the key need not have changed at ``end``.
    NEWEST_ROW  # Get the key from CURRENT.
    OLDER_ROW  # Get the row that was replaced at ``end``.
    NEXT_INDEXED  # Seek the key's next change in VERSIONS.
    PREVIOUS_ROW  # Get the row that the change itself replaced.
    NOTHING

cdef struct Slice:  # A part of a buffer that may still move.
    size_t offset, size

cdef struct Search:
    Change change
    Lookup lookup
    uint64_t end  # A later change of the key, and finally its next one; 0 for none.
    bint has_used_index
    Slice row, previous

cdef struct Hint:
    uint32_t tag, distance


@cython.final
cdef class Hints:
    """Remembers the revisions at which rows were replaced, and may forget any.

    A walk passes the rows that later pages need. Without hints, each row of a key with
    many versions would cost a walk of its own.

    Keys that were written together are often replaced together, so a put without a hint
    tries the revision that replaced its sibling. ``credit`` limits the wrong guesses.
    """

    cdef Hint* slots
    cdef size_t capacity, evictions
    cdef int credit

    def __cinit__(self):
        self.allocate(HINTS_MIN)

    def __dealloc__(self):
        free(self.slots)

    cdef int allocate(self, size_t capacity) except -1:
        cdef Hint* slots = <Hint*>calloc(capacity, sizeof(Hint))
        if slots == NULL:
            raise MemoryError
        free(self.slots)
        self.slots = slots
        self.capacity = capacity
        self.evictions = 0
        return 0

    cdef int grow_if_crowded(self) except -1:
        cdef bint is_crowded = self.evictions > self.capacity // HINTS_PER_EVICTION
        if is_crowded and self.capacity < HINTS_MAX:
            self.allocate(HINTS_GROWTH * self.capacity)
        return 0

    cdef Hint* bucket(self, Span key, uint64_t main, uint32_t* tag) noexcept nogil:
        cdef uint64_t mixer = 0x9E3779B97F4A7C15ULL  # 2**64 / the golden ratio
        cdef uint64_t code = (crc32c(0, key) ^ main * mixer) * mixer
        tag[0] = <uint32_t>code
        cdef size_t first = (code >> BUCKET_SHIFT) * HINTS_PER_BUCKET
        return &self.slots[first & (self.capacity - 1)]

    cdef void add(self, Span key, uint64_t main, uint64_t end) noexcept nogil:
        cdef Hint hint = Hint(0, <uint32_t>(end - main))
        cdef Hint* bucket = self.bucket(key, main, &hint.tag)
        cdef size_t index
        if main + hint.distance != end:
            return  # The distance does not fit.
        for index in range(HINTS_PER_BUCKET):
            if not bucket[index].distance or bucket[index].tag == hint.tag:
                bucket[index] = hint
                return
        self.evictions += 1
        bucket[self.evictions % HINTS_PER_BUCKET] = hint

    cdef uint64_t pop(self, Span key, uint64_t main) noexcept nogil:
        cdef uint32_t tag
        cdef Hint* bucket = self.bucket(key, main, &tag)
        cdef uint64_t end = 0
        cdef size_t index
        for index in range(HINTS_PER_BUCKET):
            if bucket[index].distance and bucket[index].tag == tag:
                end = main + bucket[index].distance
                bucket[index].distance = 0
        return end


@cython.final
cdef class Join:
    """One attempt at a page.

    The result has the fields of the key, row and previous columns, the ends and the
    next position.

    Python: ``log_pages._join``.
    """

    cdef object owners
    cdef Hints hints
    cdef Items change_keys, change_values, bounds
    cdef Position start, stop
    cdef uint64_t previous_after
    cdef size_t rows_max, bytes_max
    cdef Search* searches
    cdef Search** newest  # A hash table of each key's newest search, never full.
    cdef size_t newest_slots
    cdef size_t count, done  # The selected changes, and those that are in the page.
    cdef Buffer rows, keys  # The rows that were found, and the keys of one round.
    cdef bint is_lent
    cdef Span file
    cdef TreeCalls* trees[KEYSPACES]
    cdef uint32_t seeds[KEYSPACES]
    cdef object get_many, next_indexed

    def __cinit__(self, changes, selection, limits, Hints hints not None):
        bounds = selection.keys.bounds
        self.owners = changes, bounds
        self.hints = hints
        self.change_keys = items_of(changes.keys)
        self.change_values = items_of(changes.values)
        self.bounds = items_of(bounds)
        self.start.main, self.start.sub = limits.start
        self.stop.main, self.stop.sub = limits.stop
        self.previous_after = max(selection.previous_after, 0)
        self.rows_max = limits.rows
        self.bytes_max = limits.bytes_max
        self.searches = <Search*>calloc(self.change_keys.count + 1, sizeof(Search))
        self.newest_slots = SLOTS_PER_CHANGE * self.change_keys.count + 1
        self.newest = <Search**>calloc(self.newest_slots, sizeof(Search*))
        if self.searches == NULL or self.newest == NULL:
            raise MemoryError
        hints.grow_if_crowded()

    def __dealloc__(self):
        free(self.searches)
        free(self.newest)
        free_buffer(&self.rows)
        free_buffer(&self.keys)

    def in_trees(self, list seeds, data, list trees):
        """Look the rows up in place; see ``CheckedView.read_trees``."""
        cdef Py_buffer view
        cdef Outcome outcome
        cdef int keyspace
        for keyspace in range(KEYSPACES):
            self.seeds[keyspace] = seeds[keyspace]
            self.trees[keyspace] = calls_of(trees[keyspace])
        self.is_lent = True
        self.file = borrow(data, &view)
        try:
            with nogil:
                outcome = <Outcome>self.run(FIND_KEYS_MAX)
        finally:
            PyBuffer_Release(&view)
        return self.result(outcome)

    def in_view(self, get_many, next_indexed):
        """Look the rows up with each keyspace's ``get_many``, which verifies them."""
        self.is_lent = False
        self.get_many = get_many
        self.next_indexed = next_indexed
        return self.result(<Outcome>self.run(GROUP_ROWS_MAX))

    # ----- the order of the work. An ``int`` is an outcome, or -1 for the view's error.

    cdef int run(self, size_t group_rows_max) except -1 nogil:
        """Python: ``log_pages._fetch``."""
        cdef size_t size = 0
        cdef size_t group_rows = FIRST_GROUP_ROWS
        cdef size_t end, fitting
        cdef int outcome
        if not self.select():
            return DOUBT
        cdef size_t wanted = min(self.count, self.rows_max)
        while self.done < wanted:
            end = min(self.done + group_rows, wanted)
            outcome = self.search_group(&self.searches[self.done], end - self.done)
            if outcome != FOUND:
                return outcome
            while self.done < end:
                size += self.searches[self.done].row.size
                size += self.searches[self.done].previous.size
                self.done += 1
                if size >= self.bytes_max:
                    return FOUND
            fitting = (self.bytes_max - size) // (size // self.done + 1) + 1
            group_rows = min(fitting, GROUP_GROWTH * group_rows, group_rows_max)
        return FOUND

    cdef bint select(self) noexcept nogil:
        """Decode the wanted changes, and put them in log order."""
        cdef Change change
        cdef size_t index
        self.count = self.done = 0
        for index in range(self.change_keys.count):
            row = Row(item(&self.change_keys, index), item(&self.change_values, index))
            if not decode_change(row, &change):
                return False
            if not is_before(change.at, self.stop) or is_before(change.at, self.start):
                continue
            if not is_in_ranges(change.key, &self.bounds):
                continue
            self.searches[self.count] = Search(
                change, NOTHING, 0, False, Slice(0, 0), Slice(0, 0)
            )
            self.count += 1
        return sort_revisions(self.searches, self.count) and self.link_changes()

    cdef bint link_changes(self) noexcept nogil:
        """Note each put's next change in this page; return False if one is lost."""
        cdef size_t index
        cdef uint64_t live
        cdef Search** slot
        memset(self.newest, 0, self.newest_slots * sizeof(Search*))
        for index in range(self.count):
            change = &self.searches[index].change
            slot = self.slot_of(change.key)
            earlier = slot[0]
            slot[0] = &self.searches[index]
            if earlier == NULL:
                continue
            live = 0 if earlier.change.is_deletion else earlier.change.at.main
            if change.replaced != live:
                return False
            if change.replaced:
                earlier.end = change.at.main
        return True

    cdef inline Search** slot_of(self, Span key) noexcept nogil:
        # This scales the CRC to the table without a division.
        cdef uint64_t index = <uint64_t>crc32c(0, key) * self.newest_slots >> CRC_BITS
        while self.newest[index] != NULL:
            if equals(self.newest[index].change.key, key):
                break
            index = index + 1 if index + 1 < self.newest_slots else 0
        return &self.newest[index]

    cdef int search_group(self, Search* group, size_t count) except -1 nogil:
        """Search for the first change of each revision, and then for its siblings.

        Python: ``history.find_written_rows``, ``history.find_replaced_rows``.
        """
        cdef bint may_guess = self.hints.credit >= 0
        cdef bint is_sibling[GROUP_ROWS_MAX]
        cdef uint64_t guess = 0
        cdef size_t index
        self.hints.credit = min(self.hints.credit + <int>count, <int>GUESS_CREDIT_MAX)
        for index in range(count):
            main = group[index].change.at.main
            is_sibling[index] = (
                may_guess and index > 0 and main == group[index - 1].change.at.main
            )
            if not is_sibling[index]:
                self.begin_search(&group[index], 0)
        cdef int outcome = self.finish_searches(group, count)
        if outcome != FOUND:
            return outcome
        for index in range(count):
            if is_sibling[index]:
                self.begin_search(&group[index], guess)
            else:
                guess = group[index].end
        return self.finish_searches(group, count)

    cdef int finish_searches(self, Search* group, size_t count) except -1 nogil:
        cdef Search* waiting[GROUP_ROWS_MAX]
        cdef size_t index, waiting_count
        cdef int lookup, outcome
        cdef bint is_unfinished = True
        while is_unfinished:
            is_unfinished = False
            for lookup in range(NOTHING):
                waiting_count = 0
                for index in range(count):
                    if group[index].lookup == lookup:
                        waiting[waiting_count] = &group[index]
                        waiting_count += 1
                if waiting_count:
                    is_unfinished = True
                    outcome = self.look_up(<Lookup>lookup, waiting, waiting_count)
                    if outcome != FOUND:
                        return outcome
        return FOUND

    cdef int look_up(
        self, Lookup lookup, Search** waiting, size_t count
    ) except -1 nogil:
        cdef Keyspace keyspace = CURRENT if lookup == NEWEST_ROW else REPLACED
        cdef Span keys[GROUP_ROWS_MAX]
        if lookup == NEXT_INDEXED:
            if self.is_lent:
                return self.seek_in_tree(waiting, count)
            return self.seek_in_view(waiting, count)
        self.write_keys(waiting, count, keys)
        if self.is_lent:
            return self.get_from_tree(keyspace, waiting, count, keys)
        return self.get_from_view(keyspace, waiting, count, keys)

    cdef void write_keys(
        self, Search** waiting, size_t count, Span* keys
    ) noexcept nogil:
        cdef size_t size = 0
        cdef size_t index
        for index in range(count):
            size += 1 + NUMBER_BYTES + waiting[index].change.key.size
        self.keys.size = 0
        cdef Writer writer = extend(&self.keys, size)
        for index in range(count):
            search = waiting[index]
            before = writer
            if search.lookup in (GUESSED_ROW, OLDER_ROW):
                put_prefix(&writer, search.end)
            elif search.lookup == PREVIOUS_ROW:
                put_prefix(&writer, search.change.at.main)
            put_span(&writer, search.change.key)
            keys[index] = written_since(&writer, before)

    # ----- the lookups

    cdef Outcome get_from_tree(
        self, Keyspace keyspace, Search** waiting, size_t count, const Span* keys
    ) noexcept nogil:
        cdef TreeCalls* tree = self.trees[<int>keyspace]
        cdef uint32_t seed = self.seeds[<int>keyspace]
        cdef Span values[FIND_KEYS_MAX]
        cdef size_t index
        cdef Outcome outcome = tree.find(tree.tree, self.file, keys, count, values)
        if outcome != FOUND:
            return outcome
        for index in range(count):
            value = values[index]
            if not is_missing(value) and not is_intact(Row(keys[index], value), seed):
                return DOUBT
            if not self.on_row(waiting[index], unsealed(value, seed)):
                return DOUBT
        return FOUND

    cdef int get_from_view(
        self, Keyspace keyspace, Search** waiting, size_t count, const Span* keys
    ) except -1 with gil:
        cdef size_t index
        wanted = [bytes_of(keys[index]) for index in range(count)]
        values = self.get_many[<int>keyspace](wanted)
        for index in range(count):
            value = values[index]
            if not self.on_row(waiting[index], span_of(value)):
                return DOUBT
        return FOUND

    cdef Outcome seek_in_tree(self, Search** waiting, size_t count) noexcept nogil:
        """Python: ``history.next_indexed``."""
        cdef TreeCalls* tree = self.trees[<int>VERSIONS]
        cdef uint8_t buffer[2 * PLACE_BYTES]
        cdef Writer empty = Writer(&buffer[0], sizeof(buffer), False)
        cdef size_t index
        cdef Run run
        run.data = self.file
        run.hi = missing()
        run.seed = self.seeds[<int>VERSIONS]
        for index in range(count):
            change = &waiting[index].change
            self.keys.size = 0
            writer = extend(&self.keys, version_key_size(change.key))
            put_version_key(&writer, change.key, change.at.main + 1)
            start = contents(&self.keys)
            places = empty
            outcome = tree.locate(tree.tree, self.file, start, missing(), 1, &places)
            if has_declined(outcome):
                return outcome
            run.places = written_since(&places, empty)
            if not begin(&run, start, 1):
                return DOUBT
            if not on_indexed(waiting[index], indexed_revision(run.row.key, start)):
                return DOUBT
        return FOUND

    cdef int seek_in_view(self, Search** waiting, size_t count) except -1 with gil:
        cdef size_t index
        for index in range(count):
            change = &waiting[index].change
            indexed = self.next_indexed(bytes_of(change.key), change.at.main)
            if not on_indexed(waiting[index], indexed):
                return DOUBT
        return FOUND

    # ----- one search. False means that the row is missing.

    cdef void begin_search(self, Search* search, uint64_t guess) noexcept nogil:
        if search.change.is_deletion:
            self.on_found(search, missing())
            return
        cdef uint64_t hint = self.hints.pop(search.change.key, search.change.at.main)
        search.end = search.end or hint
        search.lookup = OLDER_ROW
        if not search.end:
            search.end = guess
            search.lookup = GUESSED_ROW if guess else NEWEST_ROW

    cdef bint on_row(self, Search* search, Span row) noexcept nogil:
        """Python: ``history._search``."""
        cdef Change* change = &search.change
        cdef Stored stored
        cdef bint is_far
        if is_missing(row) and search.lookup == GUESSED_ROW:
            self.hints.credit -= PUTS_PER_WRONG_GUESS
            search.end = 0
            search.lookup = NEWEST_ROW
            return True
        if is_missing(row):
            if search.has_used_index or search.lookup == PREVIOUS_ROW:
                return False
            # The key was deleted after the put, and every deletion is indexed.
            search.end = 0
            search.lookup = NEXT_INDEXED
            return True
        if not decode_row(row, &stored) or not equals(stored.key, change.key):
            return False
        if search.lookup == PREVIOUS_ROW:
            search.previous = self.keep(row)
            search.lookup = NOTHING
            return stored.mod == change.replaced
        # Each lookup must move back, or the search might never end.
        if stored.mod < change.at.main or 0 < search.end <= stored.mod:
            return False
        if stored.mod == change.at.main:
            self.on_found(search, row)
            return True
        if search.end:
            self.hints.add(change.key, stored.mod, search.end)
        is_far = search.end != 0 and stored.version > INDEX_EVERY
        search.lookup = (
            NEXT_INDEXED if is_far and not search.has_used_index else OLDER_ROW
        )
        search.end = stored.mod
        return True

    cdef void on_found(self, Search* search, Span row) noexcept nogil:
        cdef Change* change = &search.change
        if not change.key.size:
            search.row = Slice(0, 0)
        elif change.is_deletion:
            search.row = Slice(self.rows.size, field_size(change.key.size))
            writer = extend(&self.rows, search.row.size)
            put_field(&writer, KV_KEY, change.key)
        else:
            search.row = self.keep(row)
        if change.replaced and change.at.main > self.previous_after:
            search.lookup = PREVIOUS_ROW
        else:
            search.lookup = NOTHING

    cdef Slice keep(self, Span row) noexcept nogil:
        cdef Slice kept = Slice(self.rows.size, row.size)
        cdef Writer writer = extend(&self.rows, row.size)
        put_span(&writer, row)
        return kept

    # ----- the page

    cdef object result(self, Outcome outcome):
        if self.rows.has_failed or self.keys.has_failed:
            raise MemoryError
        if outcome != FOUND:
            return reason_of(outcome)
        cdef Position resume = self.stop
        if self.done < self.count:
            resume = self.searches[self.done].change.at
        columns = self.key_column(), self.row_column(False), self.row_column(True)
        return columns, self.ends(), (resume.main, resume.sub)

    cdef tuple key_column(self):
        cdef Writer writer
        cdef size_t size = 0
        cdef size_t index
        offsets = blank((self.done + 1) * OFFSET_BYTES, &writer)
        put_zeros(&writer, OFFSET_BYTES)
        for index in range(self.done):
            size += LOG_KEY_BYTES + self.searches[index].change.is_deletion
            put_little_endian(&writer, size, OFFSET_BYTES)
        data = blank(size, &writer)
        for index in range(self.done):
            change = &self.searches[index].change
            put_log_key(&writer, change.at.main, change.at.sub, change.is_deletion)
        finish(&writer)
        return offsets, data

    cdef tuple row_column(self, bint is_previous):
        cdef Writer writer
        cdef size_t size = 0
        cdef size_t index
        offsets = blank((self.done + 1) * OFFSET_BYTES, &writer)
        put_zeros(&writer, OFFSET_BYTES)
        for index in range(self.done):
            size += self.kept_row(index, is_previous).size
            put_little_endian(&writer, size, OFFSET_BYTES)
        data = blank(size, &writer)
        for index in range(self.done):
            put_span(&writer, self.kept_row(index, is_previous))
        finish(&writer)
        return offsets, data

    cdef inline Span kept_row(self, size_t index, bint is_previous) noexcept:
        cdef Search* search = &self.searches[index]
        cdef Slice kept = search.previous if is_previous else search.row
        return part(contents(&self.rows), kept.offset, kept.size)

    cdef bytes ends(self):
        cdef Writer writer
        cdef size_t index
        ends = blank(self.done * NUMBER_BYTES, &writer)
        for index in range(self.done):
            put_little_endian(&writer, self.searches[index].end, NUMBER_BYTES)
        return ends


cdef bint is_in_ranges(Span key, const Items* bounds) noexcept nogil:
    """Python: ``key_ranges.KeyRanges.__contains__``."""
    cdef size_t low = 0
    cdef size_t high = bounds.count
    cdef size_t middle
    while low < high:
        middle = (low + high) // 2
        if compare(key, item(bounds, middle)) < 0:
            high = middle
        else:
            low = middle + 1
    return low % 2 == 1


cdef bint on_indexed(Search* search, uint64_t indexed) noexcept nogil:
    """Continue a search from the nearer of two later changes."""
    if indexed and not 0 < search.end < indexed:
        search.end = indexed
    search.has_used_index = True
    search.lookup = OLDER_ROW
    return search.end != 0


cdef bint sort_revisions(Search* searches, size_t count) noexcept nogil:
    """Sort each revision's changes; return whether all positions then ascend."""
    cdef size_t first = 0
    cdef size_t index
    cdef bint is_sorted = True
    for index in range(1, count + 1):
        if (
            index < count
            and searches[index].change.at.main == searches[first].change.at.main
        ):
            is_sorted &= by_position(&searches[index - 1], &searches[index]) < 0
            continue
        if not is_sorted:
            qsort(&searches[first], index - first, sizeof(Search), by_position)
        first = index
        is_sorted = True
    for index in range(1, count):
        if by_position(&searches[index - 1], &searches[index]) >= 0:
            return False
    return True


cdef inline int by_position(const void* a, const void* b) noexcept nogil:
    cdef Position first = (<const Search*>a).change.at
    cdef Position second = (<const Search*>b).change.at
    return is_before(second, first) - is_before(first, second)


cdef inline bint is_before(Position a, Position b) noexcept nogil:
    return a.main < b.main or (a.main == b.main and a.sub < b.sub)
