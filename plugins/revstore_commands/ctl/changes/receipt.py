"""The list of the transactions that all runs of one action have sent.

An undo needs it to tell the action's writes from those of other clients. A transaction
is on disk before it is sent, so a receipt is complete even after a kill.

The file has one JSON object per line: a header, and then a transaction for each change
of its state. It has the names of the ranges, but no other key and no value.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from revstore.client.raw import Span
from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import escape, sync_directory, sync_file
from revstore_commands.ctl.changes.footprints import footprint_of
from revstore_commands.ctl.queries.diff import Difference


class _Header(msgspec.Struct, tag="header"):
    spans: list[Span]
    revision: int
    is_partial: bool


class SentTransaction(msgspec.Struct, tag="transaction"):
    """A transaction that was, or may have been, applied."""

    after: int
    """A revision that the store had before it was sent."""
    footprint: int
    counts: dict[str, int]
    """Its keys, by ``Difference.kind``."""
    revision: int = 0
    """0 if unknown."""
    is_applied: bool | None = None
    """None if unknown."""


class _End(msgspec.Struct, tag="end"):
    pass


_Line = _Header | SentTransaction | _End
_decode = msgspec.json.Decoder(_Line).decode


class ActionReceipt:
    """A receipt in memory, and in a file for as long as that can be written."""

    def __init__(
        self, path: Path, spans: Sequence[Span], revision: int, is_partial: bool = False
    ) -> None:
        self.path = path
        self.spans = list(spans)
        """The disjoint ranges that the action writes to."""
        self.is_partial = is_partial
        """True if an earlier run is left out, because it has been compacted."""
        self.is_started = False
        self.is_finished = False
        self.problem = ""
        """The reason why the file is incomplete, if it is."""
        self._revision = revision
        self._sent: dict[tuple[int, int], SentTransaction] = {}

    @classmethod
    def read(cls, path: Path) -> ActionReceipt:
        """Read a receipt's file. Raises: ConfigError."""
        try:
            lines = _parse(path.read_bytes())
        except OSError as exc:
            reason = f"the receipt {path} cannot be read: {exc.strerror}"
            raise ConfigError(escape(reason)) from exc
        if not lines or not isinstance(header := lines[0], _Header):
            raise ConfigError(escape(f"{path} is not a receipt"))
        receipt = cls(path, header.spans, header.revision, header.is_partial)
        receipt.is_started = True
        for line in lines:
            receipt._take(line)
        return receipt

    @property
    def transactions(self) -> list[SentTransaction]:
        """The transactions that were not rejected, oldest first."""
        return list(self._sent.values())

    @property
    def counts(self) -> Counter[str]:
        """The keys that are known to be written, by ``Difference.kind``."""
        total = Counter[str]()
        for sent in self._sent.values():
            total.update(sent.counts if sent.is_applied else {})
        return total

    @property
    def before(self) -> int:
        """The last revision that is known to precede every write."""
        starts = (
            sent.revision - 1 if sent.revision else sent.after
            for sent in self._sent.values()
        )
        return min(starts, default=self._revision)

    @property
    def last(self) -> int:
        """The revision of the last write; 0 if that is unknown, or more may follow."""
        revisions = [sent.revision for sent in self._sent.values()]
        return max(revisions, default=0) if self.is_finished and all(revisions) else 0

    @property
    def is_contiguous(self) -> bool:
        """True if the action is exactly the revisions after ``before``, up to ``last``."""
        return bool(self.last) and self.last - self.before == len(self._sent)

    def start(self) -> None:
        """Create the file, unless it exists."""
        if not self.is_started:
            self.is_started = True
            self._append(_Header(self.spans, self._revision, self.is_partial))

    def add(self, after: int, writes: Sequence[Difference]) -> SentTransaction:
        """Record a transaction that is about to be sent."""
        counts = Counter(write.kind for write in writes)
        sent = SentTransaction(after, footprint_of(writes), dict(counts))
        self.start()
        self._append(sent)
        return sent

    def settle(
        self, sent: SentTransaction, is_applied: bool, revision: int = 0
    ) -> None:
        """Record a transaction's outcome."""
        sent.is_applied = is_applied
        sent.revision = revision
        self._append(sent)

    def finish(self) -> None:
        """End the action, so that the same command starts a new one."""
        if self.is_started and not self.is_finished:
            self._append(_End())

    def _take(self, line: _Line) -> None:
        if isinstance(line, _End):
            self.is_finished = True
        elif isinstance(line, SentTransaction) and line.is_applied is False:
            self._sent.pop((line.after, line.footprint), None)
        elif isinstance(line, SentTransaction):
            self._sent[line.after, line.footprint] = line

    def _append(self, line: _Line) -> None:
        self._take(line)
        if self.problem:
            return
        try:
            self._write(line)
        except OSError as exc:
            # A full or read-only disk must not keep anyone from repairing a store.
            self.problem = escape(f"{self.path} cannot be written: {exc.strerror}")
            # An undo must not mistake a part of the receipt for the whole.
            with suppress(OSError):
                self.path.unlink()

    def _write(self, line: _Line) -> None:
        is_new = isinstance(line, _Header)
        if is_new:
            self.path.parent.mkdir(0o700, parents=True, exist_ok=True)
        flags = os.O_WRONLY | os.O_APPEND | (os.O_CREAT if is_new else 0)
        with open(os.open(self.path, flags, 0o600), "wb") as file:
            # The line feed comes first, to end a line that a crash has cut short.
            file.write(b"\n" + msgspec.json.encode(line))
            file.flush()
            sync_file(file.fileno())
        if is_new:
            sync_directory(self.path.parent)


def _parse(content: bytes) -> list[_Line]:
    lines = []
    for line in content.splitlines():
        # A cut line is a transaction that was not sent, or an outcome that can be found.
        with suppress(msgspec.DecodeError):
            lines.append(_decode(line))
    return lines
