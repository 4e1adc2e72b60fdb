"""Inspections of a stopped member's files that decode what they find."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import groupby
from typing import cast

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Pair
from revstore.interfaces.inspection import BackendInspection, Gap, LogInspection
from revstore.interfaces.layer import Layer
from revstore.interfaces.wal import WalRecovery
from revstore.types import Entry
from revstore_member.layers.backend import place_prefix
from revstore_member.layers.log import decode_entry


class LayeredRows(BackendInspection):
    """A row that does not decode is a gap. The caller closes ``stored``."""

    def __init__(self, stored: BackendInspection, layer: Layer) -> None:
        self._stored = stored
        self._layer = layer

    def problems(self) -> list[str]:
        return self._stored.problems()

    def rows(self, keyspace: str, lo: bytes = b"") -> Iterator[list[Pair] | Gap]:
        for part in self._stored.rows(keyspace, lo):
            if isinstance(part, Gap):
                yield part
                continue
            decoded = (self._decode(keyspace, *pair) for pair in part)
            for kind, run in groupby(decoded, type):
                if kind is Gap:
                    yield from cast(Iterator[Gap], run)
                else:
                    yield list(cast(Iterator[Pair], run))

    def _decode(self, keyspace: str, key: bytes, stored: bytes) -> Pair | Gap:
        try:
            return key, self._layer.decode(stored, place_prefix(keyspace) + key)
        except CorruptionError as exc:
            return Gap(f"{exc}")

    def close(self) -> None:
        """Do nothing."""


class LayeredEntries(LogInspection):
    """An entry that does not decode is damaged. The caller closes ``stored``."""

    def __init__(self, stored: LogInspection, layer: Layer) -> None:
        self._stored = stored
        self._layer = layer

    def recovery(self) -> WalRecovery:
        recovery = self._stored.recovery()
        # The log's own checksums do not stop someone who recomputes them.
        for entry in self._stored.entries():
            decode_entry(self._layer, entry)
        return recovery

    def entries(self) -> Iterator[Entry]:
        for entry in self._stored.entries():
            with suppress(CorruptionError):
                yield decode_entry(self._layer, entry)

    def close(self) -> None:
        """Do nothing."""
