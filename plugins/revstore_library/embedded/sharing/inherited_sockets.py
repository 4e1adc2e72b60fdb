"""Lets go of the shared stores' sockets in a forked child.

While a child holds them, the other processes cannot see that its parent has died.
"""

from __future__ import annotations

import ctypes
import os

from revstore_library.client.shared_files import SOCKET_NAME, STAMPS_SOCKET_NAME

ADDRESS_BYTES = 128
_ENDINGS = [f"/{name}\0".encode() for name in (SOCKET_NAME, STAMPS_SOCKET_NAME)]

_libc = ctypes.CDLL(None)
# Python's socket objects would change the blocking mode, which the parent shares.
_GET_NAMES = _libc.getsockname, _libc.getpeername


def release_all() -> None:
    """Find the sockets by name, because another thread may just have accepted one.

    Each is replaced rather than closed, since inherited objects still own its number.
    """
    null = os.open(os.devnull, os.O_RDWR)
    try:
        for descriptor in map(int, os.listdir("/dev/fd")):
            if _is_ours(descriptor):
                os.dup2(null, descriptor, inheritable=False)
    finally:
        os.close(null)


def _is_ours(descriptor: int) -> bool:
    for get_name in _GET_NAMES:
        address = ctypes.create_string_buffer(ADDRESS_BYTES)
        get_name(descriptor, address, ctypes.byref(ctypes.c_uint32(ADDRESS_BYTES)))
        if any(ending in address.raw for ending in _ENDINGS):
            return True
    return False
