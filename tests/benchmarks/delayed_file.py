"""Serves one file through FUSE, and delays each write to it.

Linux's own delaying devices are missing from many kernels. This implements only the
requests that a loop device makes; the structures are those of ``linux/fuse.h``.
"""

from __future__ import annotations

import errno
import os
import stat
import threading
from collections.abc import Callable
from contextlib import suppress
from enum import IntEnum
from struct import Struct
from time import sleep

QUEUE_DEPTH = 16
"""This many writes wait at the same time, as on a volume behind a network."""
TRANSFER_BYTES_MAX = 128 << 10
PROTOCOL_VERSION = (7, 31)
FEATURES = 1 << 5 | 1 << 15
"""FUSE_BIG_WRITES and FUSE_ASYNC_DIO."""
OPEN_FLAGS = 1 << 0 | 1 << 6
"""FOPEN_DIRECT_IO and FOPEN_PARALLEL_DIRECT_WRITES."""
ATTRIBUTES_VALID_S = 86_400

# Only the fields in use are named; the others are skipped as padding.
_REQUEST = Struct("=4xIQ24x")  # fuse_in_header: opcode, unique
_RESPONSE = Struct("=IiQ")  # fuse_out_header: len, error, unique
_TRANSFER = Struct("=8xQI20x")  # fuse_read_in and fuse_write_in: offset, size
_WRITTEN = Struct("=I4x")  # fuse_write_out: size
_OPENED = Struct("=8xI4x")  # fuse_open_out: open_flags
_ATTRIBUTES = Struct("=Q16xQ44xII20x")  # fuse_attr_out: attr_valid, size, mode, nlink
# fuse_init_out: major, minor, flags, max_background, max_write
_SESSION = Struct("=II4xIH2xI40x")


class Opcode(IntEnum):
    FORGET = 2
    GETATTR = 3
    OPEN = 14
    READ = 15
    WRITE = 16
    INIT = 26
    INTERRUPT = 36


class DelayedFile:
    """Serves the open file ``image`` on ``connection``, a mounted ``/dev/fuse``."""

    def __init__(self, connection: int, image: int, delay_s: float) -> None:
        self._connection = connection
        self._image = image
        self._delay_s = delay_s
        self._handlers: dict[int, Callable[[memoryview], bytes]] = {
            Opcode.INIT: self._start_session,
            Opcode.GETATTR: self._describe,
            Opcode.OPEN: lambda _: _OPENED.pack(OPEN_FLAGS),
            Opcode.READ: self._read,
            Opcode.WRITE: self._write,
        }
        self._threads = [
            threading.Thread(target=self._serve, daemon=True)
            for _ in range(QUEUE_DEPTH)
        ]
        for thread in self._threads:
            thread.start()

    def wait_until_released(self) -> None:
        """Wait until the file is unmounted, and its last user has closed it."""
        for thread in self._threads:
            thread.join()

    def _serve(self) -> None:
        message = memoryview(bytearray(2 * TRANSFER_BYTES_MAX))
        while True:
            try:
                size = os.readv(self._connection, [message])
            except OSError:  # The connection has ended.
                return
            opcode, unique = _REQUEST.unpack_from(message)
            if opcode in (Opcode.FORGET, Opcode.INTERRUPT):  # These get no response.
                continue
            code, payload = self._handle(opcode, message[_REQUEST.size : size])
            header = _RESPONSE.pack(_RESPONSE.size + len(payload), -code, unique)
            with suppress(FileNotFoundError):  # The request was withdrawn.
                os.writev(self._connection, [header, payload])

    def _handle(self, opcode: int, arguments: memoryview) -> tuple[int, bytes]:
        """Return an error number or 0, and the response."""
        if opcode not in self._handlers:
            # Linux then treats a sync as a success, so flushing the cache is free.
            return errno.ENOSYS, b""
        try:
            return 0, self._handlers[opcode](arguments)
        except OSError as error:
            return error.errno or errno.EIO, b""

    def _start_session(self, _: memoryview) -> bytes:
        return _SESSION.pack(
            *PROTOCOL_VERSION, FEATURES, QUEUE_DEPTH, TRANSFER_BYTES_MAX
        )

    def _describe(self, _: memoryview) -> bytes:
        size = os.fstat(self._image).st_size
        return _ATTRIBUTES.pack(ATTRIBUTES_VALID_S, size, stat.S_IFREG | 0o600, 1)

    def _read(self, arguments: memoryview) -> bytes:
        offset, size = _TRANSFER.unpack_from(arguments)
        return os.pread(self._image, size, offset)

    def _write(self, arguments: memoryview) -> bytes:
        offset, _ = _TRANSFER.unpack_from(arguments)
        sleep(self._delay_s)
        written = os.pwrite(self._image, arguments[_TRANSFER.size :], offset)
        return _WRITTEN.pack(written)
