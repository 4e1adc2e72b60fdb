"""Lets a thread poll for a signal without the GIL; see ``polling``."""

cimport cython
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec

# A caller needs this long from ringing until it waits, and so releases the GIL.
cdef double GIL_RELEASE_S = 2e-6


@cython.final
cdef class Bell:
    """``poll`` returns soon after a ``ring`` that follows its start, or times out."""

    cdef volatile bint has_rung

    def ring(self):
        self.has_rung = True

    def poll(self, double timeout_s):
        cdef double deadline = now() + timeout_s
        self.has_rung = False
        with nogil:
            # On a busy machine, a yield would cost this thread a whole time slice.
            while not self.has_rung and now() < deadline:
                pass
            # Asking for the GIL too early would put this thread to sleep after all.
            deadline = now() + GIL_RELEASE_S
            while now() < deadline:
                pass


cdef double now() noexcept nogil:
    cdef timespec time
    clock_gettime(CLOCK_MONOTONIC, &time)
    return time.tv_sec + time.tv_nsec * 1e-9
