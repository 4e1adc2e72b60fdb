"""The WAL harness, and helpers shared by the WAL checks."""

from __future__ import annotations

import re
from pathlib import Path
from random import Random
from typing import Protocol

from msgspec.structs import replace

from revstore.hookspecs import WalPlugin
from revstore.interfaces.wal import Wal
from revstore.types import Entry
from revstore_conformance.failures import ClauseError, NotRun
from revstore_conformance.first_look import look_at_log
from revstore_conformance.harness import Check, MemberSetup, PluginUnderTest

METADATA = b"\x00member 1\xff"
TIMEOUT_S = 20.0


class LogDirectory(Protocol):
    """A real or simulated directory that holds the log under test.

    The log's files and cache should be just a few KiB, so the checks overflow both.
    """

    def reset(self) -> None:
        """Start over with an empty directory."""

    def open(self, metadata: bytes = METADATA, threaded: bool = False) -> Wal: ...

    def scaled(self, full: int) -> int: ...

    def corrupt(self, random: Random) -> None:
        """Corrupt one of the oldest entries. The log must be closed."""

    def image(self) -> dict[Path, bytes]: ...

    def wait_s(self) -> float:
        """Return how long to wait for a callback."""
        return TIMEOUT_S

    def is_rewritten(self, path: Path) -> bool:
        """Return whether the engine may change this file on every open."""
        return False


class WalHarness(PluginUnderTest, LogDirectory):
    hang_clause = "W-15"
    _directory: Path | None = None

    def prepare(self) -> None:
        self.take_first_look(look_at_log)

    def perform(self, check: Check) -> None:
        self.reset()  # A failed check is rerun, and may have left its log open.
        check(self)

    def member_setup(self) -> MemberSetup:
        is_persistent = self.capabilities.persistent
        # A member must know before it opens the log whether an empty one was lost.
        if is_persistent != self.plugin.capabilities.persistent:
            raise ClauseError(
                f"the opened log has persistent={is_persistent}, unlike its descriptor",
                "the same value, because a member reads both",
            )
        return replace(super().member_setup(), is_persistent=is_persistent)

    def wait_s(self) -> float:
        return self.subject.stretch(TIMEOUT_S)

    def reset(self) -> None:
        self._directory = None

    def open(self, metadata: bytes = METADATA, threaded: bool = False) -> Wal:
        self._directory = self._directory or self.new_directory()
        wal: Wal = self.instantiate(self._directory, metadata, threaded)
        return wal

    def open_at(self, directory: Path, threaded: bool = False) -> Wal:
        self._directory = directory
        return self.open(threaded=threaded)

    def corrupt(self, random: Random) -> None:
        index = random.randint(1, 20)
        self.overwrite(index, bytes([ord(".") ^ random.randrange(1, 256)]))

    def overwrite(self, index: int, damage: bytes) -> None:
        """Overwrite each copy of an entry from ``make_entries``, from its padding on."""
        # The file format is unknown, so search for the entry's data. A copy-on-write
        # engine leaves old copies behind, and nothing tells them from the current one.
        data = f"1/{index}.".encode()
        files = {path: old for path, old in self.image().items() if data in old}
        if not files:
            raise NotRun("the log does not store entry data verbatim")
        for path, old in files.items():
            new = bytearray(old)
            for match in re.finditer(re.escape(data), old):
                new[match.end() : match.end() + len(damage)] = damage
            path.write_bytes(new[: len(old)])

    def is_rewritten(self, path: Path) -> bool:
        assert isinstance(self.plugin, WalPlugin)
        return any(map(path.match, self.plugin.rewritten_files))

    def image(self) -> dict[Path, bytes]:
        self.require_files()
        assert self._directory is not None
        paths = sorted(self._directory.rglob("*"))
        return {path: path.read_bytes() for path in paths if path.is_file()}


def make_entries(first: int, count: int, term: int = 1, size: int = 20) -> list[Entry]:
    indexes = range(first, first + count)
    return [Entry(term, i, (b"%d/%d." % (term, i)).ljust(size, b".")) for i in indexes]


def all_entries(wal: Wal) -> list[Entry]:
    return wal.read(wal.first_index(), wal.last_index() + 1)
