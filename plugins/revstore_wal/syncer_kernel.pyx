"""Writes and syncs a batch without the GIL; see ``syncer``.

Invariant: ``is_due``, and the result while it is set, belong to the holder of ``turn``.
The spans point into ``write``, which is kept until ``finish`` has held ``turn``.
"""

cimport cython
from cpython.pythread cimport *
from libc.errno cimport EINTR, errno
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec
from posix.unistd cimport pwrite

from revstore.common.spans cimport *

from os import strerror

cdef extern from "unistd.h" nogil:
    """
    #ifndef __linux__
    #define fdatasync(handle) (errno = ENOSYS, -1)
    #endif
    """
    int fdatasync(int handle)


@cython.final
cdef class Syncer:
    """See ``syncer.Syncer``. ``wait`` performs a posted write before it returns."""

    cdef PyThread_type_lock turn, bell
    cdef object write
    cdef bint is_due, has_rung
    cdef int handle, witness_handle, error
    cdef uint64_t offset
    cdef Span data, witness
    cdef double sync_s

    def __cinit__(self):
        self.turn, self.bell = PyThread_allocate_lock(), PyThread_allocate_lock()
        if self.turn == NULL or self.bell == NULL:
            raise MemoryError
        PyThread_acquire_lock(self.bell, WAIT_LOCK)

    def __dealloc__(self):
        if self.turn != NULL:
            PyThread_free_lock(self.turn)
        if self.bell != NULL:
            PyThread_free_lock(self.bell)

    def post(self, int handle, bytes data, uint64_t offset, int witness_handle, bytes witness):
        if self.write is not None:
            raise AssertionError("the previous write is not finished")
        self.write = data, witness
        self.data, self.witness = span_of(data), span_of(witness)
        self.handle, self.offset, self.witness_handle = handle, offset, witness_handle
        # Nothing is due, so the other holder can only be looking.
        PyThread_acquire_lock(self.turn, WAIT_LOCK)
        self.is_due = True
        PyThread_release_lock(self.turn)

    def finish(self):
        with nogil:
            self.perform()
        self.write = None
        if self.error:
            raise OSError(self.error, strerror(self.error))
        return self.sync_s

    def wake(self):
        if not self.has_rung:
            self.has_rung = True
            PyThread_release_lock(self.bell)

    def wait(self):
        with nogil:
            PyThread_acquire_lock(self.bell, WAIT_LOCK)
            self.perform()
        self.has_rung = False

    cdef void perform(self) noexcept nogil:
        cdef double started_at
        PyThread_acquire_lock(self.turn, WAIT_LOCK)
        if self.is_due:
            self.error = write_all(self.handle, self.data, self.offset)
            started_at = now()
            self.error = self.error or sync(self.handle)
            self.sync_s = now() - started_at
            self.error = self.error or write_all(self.witness_handle, self.witness, 0)
            self.is_due = False
        PyThread_release_lock(self.turn)


cdef int write_all(int handle, Span data, uint64_t offset) noexcept nogil:
    """Return 0, or the error's number."""
    cdef Py_ssize_t written
    while data.size:
        written = pwrite(handle, data.at, data.size, offset)
        if written >= 0:
            data, offset = rest(data, written), offset + written
        elif errno != EINTR:
            return errno
    return 0


cdef int sync(int handle) noexcept nogil:
    while fdatasync(handle):
        if errno != EINTR:
            return errno
    return 0


cdef double now() noexcept nogil:
    cdef timespec time
    clock_gettime(CLOCK_MONOTONIC, &time)
    return time.tv_sec + time.tv_nsec * 1e-9
