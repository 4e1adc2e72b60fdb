"""The file to which all processes of a recorded program append their samples.

Each line is one write to a file in append mode, so processes need no lock, and one that
is killed loses nothing. No descriptor stays open, which a daemon could close. The file
has checksums in place of prefixes, unless ``NAMES_VARIABLE`` is set.
"""

from __future__ import annotations

import os
import zlib
from collections import defaultdict
from typing import Any

import msgspec
from msgspec.structs import replace

from revstore.common import native
from revstore_member.api.recording.samples import (
    CallSample,
    Describer,
    Prefix,
    StoreFacts,
)

EXACT_CALLS = 2000
"""A process describes this many calls of each method, and then an ever smaller share:
the number of samples grows with the logarithm of the number of calls."""
FILE_BYTES_MAX = 128 << 20
NAMES_VARIABLE = "REVSTORE_RECORD_NAMES"


class SampleLine(msgspec.Struct, kw_only=True, omit_defaults=True):
    """One call, the state of a store, or the size of some prefixes."""

    store: int
    """The checksum of the store's directory."""
    at: float
    """The machine's monotonic time."""
    is_attached: bool = False
    """True if another process runs the store."""
    samples: list[CallSample] = []
    facts: StoreFacts | None = None
    prefix_keys: list[tuple[Prefix, int]] = []


class SampleFile:
    """Chooses the calls that one process describes for one store, and writes them."""

    def __init__(self, path: str, directory: str) -> None:
        self._path = path
        self._store = zlib.crc32(os.fsencode(directory))
        self._calls: defaultdict[str, int] = defaultdict(int)
        self._has_ended = False
        self._keeps_names = bool(os.environ.get(NAMES_VARIABLE))
        self.describer = Describer()

    def draw(self, method: str) -> float:
        """Return the number of calls that this one stands for; 0 if it is left out."""
        self._calls[method] = calls = self._calls[method] + 1
        if self.describer.random.random() * calls >= EXACT_CALLS or self._has_ended:
            return 0.0
        return max(calls / EXACT_CALLS, 1.0)

    def append(
        self, samples: list[CallSample], facts: StoreFacts | None, is_attached: bool
    ) -> None:
        samples = [replace(each, prefix=self._hide(each.prefix)) for each in samples]
        self._write(is_attached=is_attached, samples=samples, facts=facts)

    def append_count(self, prefix: Prefix, keys: int) -> None:
        self._write(prefix_keys=[(self._hide(prefix), keys)])

    def _hide(self, prefix: Prefix) -> Prefix:
        if self._keeps_names:
            return prefix
        return tuple(zlib.crc32(level).to_bytes(4) for level in prefix)

    def _write(self, **fields: Any) -> None:
        """Write a line. The recording ends once the file is full or gone."""
        line = SampleLine(store=self._store, at=native.monotonic(), **fields)
        try:
            descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND)
            try:
                self._has_ended = os.fstat(descriptor).st_size >= FILE_BYTES_MAX
                if not self._has_ended:
                    os.write(descriptor, msgspec.json.encode(line) + b"\n")
            finally:
                os.close(descriptor)
        except OSError:
            self._has_ended = True
