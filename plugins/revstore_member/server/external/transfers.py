"""Copies snapshots between a replica and its external log.

There is one transfer at a time. It has its own thread and connection, so it does not
hold up appends.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import TypeVar

from revstore.common import gil, logs
from revstore.errors import (
    ApiError,
    ConfigError,
    CorruptionError,
    StorageError,
    Unavailable,
)
from revstore.interfaces.backend import Snapshot as Reader
from revstore.interfaces.consensus import Message, MessageType, Snapshot
from revstore.interfaces.external_log import ExternalLog, LogSnapshot, LostEntriesError
from revstore.proto import rpc_pb2
from revstore_member.layers.external import OtherLayersError
from revstore_member.replica.external.cache import log_snapshot
from revstore_member.replica.replica import Replica
from revstore_member.replica.storage.snapshots import IncomingSnapshot, SnapshotRejected
from revstore_member.state.snapshot.format import decode_header

LOG = logs.get(__name__)

T = TypeVar("T")


def snapshot_to_save(reader: Reader, cluster_id: int) -> LogSnapshot:
    """Like ``log_snapshot``, but a failed read raises Unavailable unless it found damage.

    The backend closes the view if the log is too slow, which must not stop the member.
    """
    snapshot = log_snapshot(reader, cluster_id)

    def chunks() -> Iterator[bytes]:
        try:
            yield from snapshot.chunks
        except CorruptionError:
            raise
        except StorageError as exc:
            raise Unavailable(f"{exc}") from exc

    return LogSnapshot(snapshot.index, snapshot.term, chunks())


async def in_thread(log: ExternalLog, work: Callable[[], T]) -> T:
    """Run ``work``, which uses ``log``. If canceled, close the log and wait for it."""

    def run() -> T:
        gil.use_long_pauses()
        return work()

    running = asyncio.ensure_future(asyncio.to_thread(run))
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        log.close()
        with suppress(Exception):
            await running
        raise


class Transfers:
    """Saves and loads a replica's snapshots. All methods run on the loop."""

    def __init__(self, replica: Replica, open_log: Callable[[], ExternalLog]) -> None:
        self._replica = replica
        self._open_log = open_log
        self._task: asyncio.Task[None] | None = None

    def save(self) -> None:
        """See ``LogAccess.save_snapshot``."""
        self._start(self._save, "failed to save a snapshot to the external log")

    def load(self) -> None:
        """See ``LogAccess.load_snapshot``."""
        self._start(self._load, "failed to load a snapshot from the external log")

    async def create_store(self) -> None:
        """Create the store from the applied state. Raises: RevstoreError."""
        with closing(self._open_log()) as log, closing(await self._view()) as reader:
            cluster_id = self._replica.cluster_id
            snapshot = log_snapshot(reader, cluster_id)
            LOG.warn("creating the store from this directory", index=snapshot.index)
            if not await in_thread(log, partial(log.create, cluster_id, snapshot)):
                raise ConfigError(
                    "another member has just created the store; stop all other "
                    "members, and try again with a store that does not exist"
                )

    async def close(self) -> None:
        """Cancel the current transfer."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    def _start(
        self, transfer: Callable[[ExternalLog], Awaitable[None]], failure: str
    ) -> None:
        replica = self._replica

        async def run() -> None:
            try:
                with closing(self._open_log()) as log:
                    await transfer(log)
            except OtherLayersError as exc:
                replica.fail(exc)
            except (Unavailable, ConfigError, SnapshotRejected, ApiError) as exc:
                LOG.warn(failure, reason=f"{exc}")
                await asyncio.sleep(replica.settings.election_timeout_s)
            except Exception as exc:
                replica.fail(exc)

        is_idle = self._task is None or self._task.done()
        if is_idle and not replica.installing and not replica.stopped:
            self._task = asyncio.get_running_loop().create_task(run())

    # ----- saving

    async def _view(self) -> Reader:
        opened: asyncio.Future[Reader] = asyncio.get_running_loop().create_future()

        def on_opened(reader: Reader | ApiError) -> None:
            if isinstance(reader, ApiError):
                if not opened.done():
                    opened.set_exception(reader.fresh())
            elif opened.done():
                reader.close()
            else:
                opened.set_result(reader)

        self._replica.open_snapshot(on_opened)
        return await opened

    async def _save(self, log: ExternalLog) -> None:
        replica = self._replica
        # The request may be based on a head from before the last snapshot.
        head = await in_thread(log, log.head)
        if head is None or head.cluster_id != replica.cluster_id:
            return
        # A snapshot must not spread data that differs from the other members'.
        is_in_doubt = replica.data_mismatch or replica.alarms.members(rpc_pb2.CORRUPT)
        if not head.needs_snapshot or is_in_doubt:
            return
        with closing(await self._view()) as reader:
            snapshot = snapshot_to_save(reader, replica.cluster_id)
            await in_thread(log, partial(log.save_snapshot, snapshot))
        LOG.info("saved a snapshot to the external log", index=snapshot.index)

    # ----- loading

    async def _load(self, log: ExternalLog) -> None:
        replica, snapshots = self._replica, self._replica.snapshots
        chunks = log.load_snapshot()
        try:
            header = decode_header(await in_thread(log, lambda: next(chunks, b"")))
            member, term = replica.member_id, replica.consensus.status().term
            message = Message(
                MessageType.SNAP, member, member, term, snapshot=Snapshot(header.meta)
            )
            offer = snapshots.codec.offer(message, header)
            incoming = snapshots.accept_offer(member, offer)
            try:
                await in_thread(log, partial(_receive, chunks, incoming))
            except BaseException:
                snapshots.discard(incoming)
                raise
        except CorruptionError as exc:
            raise LostEntriesError(
                f"the snapshot in the external log is corrupt: {exc}; keep the other "
                "members running, and take a backup with 'snapshot save'"
            ) from exc
        snapshots.finish_receiving(incoming)


def _receive(chunks: Iterator[bytes], incoming: IncomingSnapshot) -> None:
    for chunk in chunks:
        incoming.write(chunk)
    incoming.finish()
