"""Pages of key names: the children of a prefix, and a search.

A Range call counts its whole range, whatever its limit. On a server without RangeStream,
asking for "the next keys up to the end of the prefix" would walk a million keys each
time. ``KeyScan`` therefore asks for a window of the key space, which it narrows if the
server reports a large count.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from itertools import takewhile
from operator import eq

from revstore import prefix_end
from revstore.interfaces.plugin_tools import escape
from revstore.proto import rpc_pb2
from revstore_commands.console.wire import Json

SEPARATOR = b"/"
PAGE_ENTRIES = 200
PAGE_TIME_S = 0.3
"""A page ends after this time, even if it is not full."""
FOLDER_BATCH_KEYS = 10
"""The keys to ask for after a request that found only one folder."""
SEARCH_BATCH_KEYS = 5_000
WINDOW_KEYS_MAX = 20_000
NO_END = b"\0"

ReadRange = Callable[[rpc_pb2.RangeRequest], Awaitable[rpc_pb2.RangeResponse]]


class KeyScan:
    """Reads the names under a prefix in order, and can skip ahead."""

    def __init__(self, read: ReadRange, prefix: bytes, start: bytes, revision: int):
        self._read, self._prefix, self._revision = read, prefix, revision
        self.position: bytes | None = max(prefix, start, b"\0")
        """The first key that has not been read; None at the end."""
        self._window = prefix
        """A request ends where the keys that start with this end."""
        self._previous = b""
        self._is_crowded = False

    async def aim(self) -> None:
        """Choose the first window from the current keys, which are cheaper to count."""
        if self._revision and self.position is not None:
            response = await self._request(self.position, 1, 0)
            if response.count > WINDOW_KEYS_MAX:
                self._window = response.kvs[0].key

    async def next_keys(self, limit: int) -> list[bytes]:
        """Return up to ``limit`` keys; there may be none before the end."""
        assert self.position is not None
        response = await self._request(self.position, limit, self._revision)
        keys = [pair.key for pair in response.kvs]
        self._is_crowded = response.count > WINDOW_KEYS_MAX
        if response.more:
            self.position = keys[-1] + b"\0"
        else:
            self.skip(self._window)
        return keys

    def skip(self, prefix: bytes) -> None:
        """Continue after the keys that start with ``prefix``."""
        end = prefix_end(prefix)
        if self.position is None or end in (NO_END, prefix_end(self._prefix)):
            self.position = None
            return
        self.position = max(self.position, end)
        while len(self._window) > len(self._prefix) and (
            NO_END != prefix_end(self._window) <= self.position
        ):
            self._window = self._window[:-1]

    def narrow(self, first: bytes, last: bytes) -> None:
        """Narrow a crowded window, given the first and last entry found in it."""
        if self._is_crowded and self.position is not None:
            shared = sum(takewhile(bool, map(eq, self._previous or first, last)))
            width = min(max(shared, len(self._window) + 1), len(last))
            self._window = self.position[: max(width, len(self._prefix))]
        self._previous = last

    async def _request(
        self, start: bytes, limit: int, revision: int
    ) -> rpc_pb2.RangeResponse:
        request = rpc_pb2.RangeRequest(
            key=start,
            range_end=prefix_end(self._window),
            limit=limit,
            revision=revision,
            keys_only=True,
        )
        return await self._read(request)


async def list_children(
    read: ReadRange, prefix: bytes, start: bytes = b"", revision: int = 0
) -> Json:
    """Return a page of the keys and folders directly under a prefix."""
    scan = KeyScan(read, prefix, start, revision)
    deadline = time.monotonic() + PAGE_TIME_S
    await scan.aim()
    children: dict[bytes, bool] = {}
    batch = PAGE_ENTRIES
    while scan.position is not None and len(children) < PAGE_ENTRIES:
        keys = await scan.next_keys(min(batch, PAGE_ENTRIES - len(children)))
        found = dict(_child_of(prefix, key) for key in keys)
        children |= found
        if found:
            last, is_folder = next(reversed(found.items()))
            if is_folder:
                scan.skip(last)
            scan.narrow(next(iter(found)), last)
            batch = FOLDER_BATCH_KEYS if is_folder and len(found) == 1 else PAGE_ENTRIES
        if time.monotonic() > deadline and children:
            break
    entries = [{"key": escape(key), "folder": kind} for key, kind in children.items()]
    return _page(scan, entries)


async def search(
    read: ReadRange, text: bytes, prefix: bytes, start: bytes = b"", revision: int = 0
) -> Json:
    """Return a page of the keys that contain ``text``, ignoring the case of ASCII."""
    scan = KeyScan(read, prefix, start, revision)
    deadline = time.monotonic() + PAGE_TIME_S
    await scan.aim()
    text = text.lower()
    matches: list[bytes] = []
    scanned = 0
    while scan.position is not None and len(matches) < PAGE_ENTRIES:
        keys = await scan.next_keys(SEARCH_BATCH_KEYS)
        matches += [key for key in keys if text in key.lower()]
        scanned += len(keys)
        if keys:
            scan.narrow(keys[0], keys[-1])
        if time.monotonic() > deadline and scanned:
            break
    if len(matches) > PAGE_ENTRIES:
        scan.position = matches[PAGE_ENTRIES]
    entries = [{"key": escape(key), "folder": False} for key in matches[:PAGE_ENTRIES]]
    return _page(scan, entries) | {"scanned": scanned}


def _child_of(prefix: bytes, key: bytes) -> tuple[bytes, bool]:
    """Return the entry that a key belongs to, and True if that is a folder."""
    # A leading separator is part of the first name: "/a/b" is in the folder "/a/".
    cut = key.find(SEPARATOR, len(prefix) or 1)
    return (key, False) if cut < 0 else (key[: cut + 1], True)


def _page(scan: KeyScan, entries: list[Json]) -> Json:
    following = None if scan.position is None else escape(scan.position)
    return {"entries": entries, "next": following}
