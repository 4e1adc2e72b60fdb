"""A keyspace's search tree in a mapped file, which kernels can read without the GIL.

``LmdbSnapshot.lend_trees`` passes the file and a capsule for each tree. Both are valid
only during that call. This is private to kernels that were compiled together.
"""

from cpython.pycapsule cimport PyCapsule_GetPointer, PyCapsule_New

from revstore.common.spans cimport Span, Writer

cdef enum:
    FIND_KEYS_MAX = 32
    # A row's place in ``Snapshot.lend_rows``: the offset and size of key and value.
    PLACE_FIELD_BYTES = 8
    PLACE_BYTES = 4 * PLACE_FIELD_BYTES

cdef enum Outcome:
    FOUND
    AT_END
    DOUBT  # A check failed. Python decides whether that is damage.
    LONG_KEY  # The key is empty, or too long to be stored directly.

cdef struct TreeCalls:
    void* tree
    # Finds up to ``FIND_KEYS_MAX`` keys. Nothing is verified: a value must prove itself
    # by its checksum, and a missing one proves nothing.
    Outcome (*find)(
        void* tree, Span file, const Span* keys, size_t count, Span* values
    ) noexcept nogil
    # Writes one run of ``Snapshot.lend_rows``. With a limit above 1, a lookup through
    # the engine finds each of its rows.
    Outcome (*locate)(
        void* tree, Span file, Span start, Span hi, size_t limit, Writer* places
    ) noexcept nogil


cdef inline object capsule_of(TreeCalls* calls):
    return PyCapsule_New(calls, b"revstore.tree", NULL)

cdef inline TreeCalls* calls_of(capsule) except NULL:
    return <TreeCalls*>PyCapsule_GetPointer(capsule, b"revstore.tree")

cdef inline bint has_declined(Outcome outcome) noexcept nogil:
    return outcome == DOUBT or outcome == LONG_KEY

cdef inline str reason_of(Outcome outcome):
    return "long_key" if outcome == LONG_KEY else "damage"
