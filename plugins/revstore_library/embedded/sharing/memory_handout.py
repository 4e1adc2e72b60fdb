"""Hands a file in memory from the owner to the other processes, over a Unix socket.

A store into a mapped file on a full disk can end the process with SIGBUS; on btrfs, it
does so even if the file has no holes. A file in memory has no such risk, but no path
either. A socket also reaches other containers, which /dev/shm and /proc do not.
"""

from __future__ import annotations

import asyncio
import os
import socket
from array import array
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from revstore.common.native import original
from revstore.common.unix_paths import socket_name

_Socket: type[socket.socket] = original("socket", "socket")
ACCEPT_RETRY_S = 1.0


def open_memory_file(folder: Path) -> BinaryIO:
    """Return a file without a name; outside Linux, it is in ``folder``."""
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("revstore-stamps"), "r+b")
    from tempfile import TemporaryFile  # Slow to import.

    return TemporaryFile(dir=folder)


class Handout:
    """Sends a file to each process that connects. It needs a running event loop."""

    def __init__(self, path: Path, file: BinaryIO) -> None:
        """Raises: OSError."""
        self._path = path
        self._file = file
        self._loop = asyncio.get_running_loop()
        path.unlink(missing_ok=True)
        self._listener = _Socket(socket.AF_UNIX)
        try:
            self._listener.setblocking(False)
            with socket_name(os.fspath(path)) as name:
                self._listener.bind(name)
            self._listener.listen()
        except OSError:
            self._listener.close()
            raise
        self._listen()

    def _listen(self) -> None:
        self._loop.add_reader(self._listener.fileno(), self._send)

    def _send(self) -> None:
        try:
            connection, _ = self._listener.accept()
        except OSError:
            # Without a free descriptor, the socket would stay readable and spin the loop.
            self._loop.remove_reader(self._listener.fileno())
            self._loop.call_later(ACCEPT_RETRY_S, self._listen)
            return
        with connection, suppress(OSError):  # The other process asks again.
            # ``socket.send_fds`` ignores flags, and a program may not ignore SIGPIPE.
            handle = array("i", [self._file.fileno()])
            rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, handle
            connection.sendmsg([b"."], [rights], getattr(socket, "MSG_NOSIGNAL", 0))

    def close(self) -> None:
        """Call this once the loop has stopped."""
        self._listener.close()
        with suppress(OSError):
            self._path.unlink()


class FileRequest:
    """Asks a ``Handout`` for its file, without depending on a prompt answer."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._connection: socket.socket | None = None

    def receive(self, timeout_s: float) -> BinaryIO | None:
        """Return the file, or None if the request is still open after this long.

        Raises:
            OSError: no process hands out a file. The next call asks again.
        """
        try:
            connection = self._connection or self._connect()
            connection.settimeout(timeout_s)
            try:
                _, handles, _, _ = socket.recv_fds(connection, 1, 1)
            except (BlockingIOError, TimeoutError):
                return None
        except OSError:
            self.close()
            raise
        self.close()
        if not handles:
            raise ConnectionError(f"{self._path} has sent no file")
        os.set_inheritable(handles[0], False)
        return open(handles[0], "rb")

    def _connect(self) -> socket.socket:
        connection = self._connection = _Socket(socket.AF_UNIX)
        connection.setblocking(False)
        with socket_name(os.fspath(self._path)) as name:
            connection.connect(name)
        return connection

    def close(self) -> None:
        """Withdraw the request. Idempotent."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
