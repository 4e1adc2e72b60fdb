"""Finds the receipt of an unfinished action, so that another run continues it."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from revstore.client import AsyncClient
from revstore.client.raw import ALL, RANGE, Span, connection_of
from revstore.errors import CompactedError, ConfigError, FutureRevisionError
from revstore.proto import rpc_pb2
from revstore_commands.ctl.changes.footprints import read_footprints
from revstore_commands.ctl.changes.receipt import ActionReceipt
from revstore_commands.ctl.queries.reading import intersect

KEPT_S = 30 * 24 * 3600
NAME_PATTERN = r"^[0-9a-f]{12}-[0-9a-f]{16}$"

Identity = Sequence[str | bytes | int]
"""The arguments that make two runs the same action, such as a verb and two names."""


class Receipts:
    """The receipts in the user's state directory."""

    def __init__(self) -> None:
        state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
        self._directory = Path(state, "revstore", "receipts").absolute()
        self._unsaved: dict[str, ActionReceipt] = {}

    async def open(
        self, client: AsyncClient, identity: Identity, spans: Sequence[Span]
    ) -> ActionReceipt:
        """Return the receipt of the same unfinished action, or else a new one."""
        spans = intersect(list(spans), ALL)
        header = await _read_header(client, spans[0])
        described = msgspec.msgpack.encode((header.cluster_id, identity, spans))
        stem = hashlib.sha256(described).hexdigest()[:12]
        earlier, is_partial = self._newest(stem), False
        if earlier is not None and not earlier.is_finished:
            try:
                if await _reconcile(client, earlier, header.revision):
                    return earlier
            except CompactedError:
                is_partial = bool(earlier.transactions)
        path = self._directory / f"{stem}-{time.time_ns():016x}"
        return ActionReceipt(path, spans, header.revision, is_partial)

    def read(self, name: str) -> ActionReceipt:
        """Return the receipt with a file name. Raises: ConfigError."""
        return self._unsaved.get(name) or ActionReceipt.read(self._directory / name)

    def read_all(self) -> Iterator[ActionReceipt]:
        """Yield the receipts of all actions, on any store."""
        for name in self._names(""):
            try:
                yield self.read(name)
            except ConfigError:
                continue

    def keep(self, receipt: ActionReceipt) -> None:
        """After a run, remember a receipt that has no file, and delete old files."""
        if receipt.problem:
            self._unsaved[receipt.path.name] = receipt
        with suppress(OSError):
            for path in self._directory.iterdir():
                if path.stat().st_mtime < time.time() - KEPT_S:
                    path.unlink()

    def _newest(self, stem: str) -> ActionReceipt | None:
        names = self._names(stem)
        with suppress(ConfigError):  # A kill may leave a file without its header.
            return self.read(max(names)) if names else None
        return None

    def _names(self, stem: str) -> list[str]:
        names = [name for name in self._unsaved if name.startswith(stem)]
        with suppress(OSError):
            names += [path.name for path in self._directory.glob(f"{stem}*")]
        return names


async def _read_header(client: AsyncClient, span: Span) -> rpc_pb2.ResponseHeader:
    connection = connection_of(client)
    request = rpc_pb2.RangeRequest(key=span[0], count_only=True)
    response = await connection.caller.call(RANGE, request, connection.options)
    return response.header


async def _reconcile(client: AsyncClient, receipt: ActionReceipt, now: int) -> bool:
    """Look up the unknown outcomes; return False if the receipt is another store's.

    Stores that were created with the same flags have the same cluster ID.
    """
    try:
        await client.count(receipt.spans[0][0], revision=receipt.before)
    except FutureRevisionError:
        return False
    known = {sent.revision: sent for sent in receipt.transactions if sent.revision}
    unknown = [sent for sent in receipt.transactions if not sent.revision]
    last = max(known, default=0)
    starts = [sent.after for sent in unknown] + [last - 1] * bool(known)
    after = min(starts, default=now)
    async with read_footprints(client, receipt.spans, after, now) as footprints:
        if known and footprints.at(last) != known[last].footprint:
            return False
        for sent in unknown:
            revision = footprints.find(sent.footprint, sent.after)
            if revision in known:  # A later run has sent the same transaction.
                receipt.settle(sent, is_applied=False)
            elif revision:
                receipt.settle(sent, is_applied=True, revision=revision)
                known[revision] = sent
    return True
