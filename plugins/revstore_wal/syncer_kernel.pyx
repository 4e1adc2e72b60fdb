"""Writes and syncs a batch without the GIL; see ``syncer``.

Invariant: ``is_due``, and the result while it is set, belong to the holder of
``write_lock``. The spans point into ``write``, which is kept until ``finish`` has held
that lock.
"""

cimport cython
from cpython.pythread cimport (
    WAIT_LOCK, PyThread_acquire_lock, PyThread_allocate_lock, PyThread_free_lock,
    PyThread_release_lock, PyThread_type_lock,
)
from libc.errno cimport EINTR, errno
from libc.stdint cimport uint64_t
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec
from posix.unistd cimport pwrite

from revstore.common.spans cimport Span, rest, span_of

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
    """``wait`` performs a posted write before it returns.

    Python: ``syncer.Syncer``.
    """

    writes_on_wake = True

    cdef PyThread_type_lock write_lock, wake_lock
    cdef object write
    cdef bint is_due, is_woken
    cdef int handle, witness_handle, error
    cdef uint64_t offset
    cdef Span data, witness
    cdef double sync_s

    def __cinit__(self):
        self.write_lock = PyThread_allocate_lock()
        self.wake_lock = PyThread_allocate_lock()
        if self.write_lock == NULL or self.wake_lock == NULL:
            raise MemoryError
        PyThread_acquire_lock(self.wake_lock, WAIT_LOCK)

    def __dealloc__(self):
        if self.write_lock != NULL:
            PyThread_free_lock(self.write_lock)
        if self.wake_lock != NULL:
            PyThread_free_lock(self.wake_lock)

    def post(
        self, int handle, bytes data, uint64_t offset, int witness_handle, bytes witness
    ):
        if self.write is not None:
            raise AssertionError("the previous write is not finished")
        self.write = data, witness
        self.data = span_of(data)
        self.witness = span_of(witness)
        self.handle = handle
        self.offset = offset
        self.witness_handle = witness_handle
        # Nothing is due, so the other holder can only be looking.
        PyThread_acquire_lock(self.write_lock, WAIT_LOCK)
        self.is_due = True
        PyThread_release_lock(self.write_lock)

    def finish(self):
        with nogil:
            self.perform()
        self.write = None
        if self.error:
            raise OSError(self.error, strerror(self.error))
        return self.sync_s

    def wake(self):
        if not self.is_woken:
            self.is_woken = True
            PyThread_release_lock(self.wake_lock)

    def wait(self):
        with nogil:
            PyThread_acquire_lock(self.wake_lock, WAIT_LOCK)
            self.perform()
        self.is_woken = False

    cdef void perform(self) noexcept nogil:
        cdef double started_at
        PyThread_acquire_lock(self.write_lock, WAIT_LOCK)
        if self.is_due:
            self.error = write_all(self.handle, self.data, self.offset)
            started_at = now()
            self.error = self.error or sync(self.handle)
            self.sync_s = now() - started_at
            # The witness must never claim more than is durable, so it comes last.
            self.error = self.error or write_all(self.witness_handle, self.witness, 0)
            self.is_due = False
        PyThread_release_lock(self.write_lock)


cdef int write_all(int handle, Span data, uint64_t offset) noexcept nogil:
    """Return 0, or the error's number."""
    cdef Py_ssize_t written
    while data.size:
        written = pwrite(handle, data.at, data.size, offset)
        if written >= 0:
            data = rest(data, written)
            offset += written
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
