"""Snapshots in etcd's format: a Raft message, followed by the database file.

A received database is converted to revstore's format before it is installed
(``storage.snapshots``). The rows are sorted by loading them into a temporary backend.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Snapshot as Reader
from revstore.interfaces.consensus import Message, Snapshot
from revstore.interfaces.layer import Layer
from revstore.plugin.manager import PluginManager
from revstore.version import ETCD_API_VERSION
from revstore_member.backup.bolt.reader import BoltFile
from revstore_member.backup.load import load_member
from revstore_member.backup.save import Backup
from revstore_member.layers.files import FrameWriter
from revstore_member.replica.peers.codec import decode_message, encode_message
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import PluginChoice
from revstore_member.replica.startup.bootstrap import open_backend
from revstore_member.replica.storage.snapshot_inbox import Inbox
from revstore_member.replica.storage.snapshots import IncomingSnapshot, SnapshotCodec
from revstore_member.state.snapshot.format import SnapshotHeader
from revstore_member.state.snapshot.writer import describe, write_snapshot


class EtcdSnapshotCodec(SnapshotCodec):
    """See ``SnapshotCodec``."""

    def __init__(self, replica: Replica) -> None:
        self._cluster_id = replica.cluster_id
        self._backend = replica.settings.backend
        self._layers = replica.layers
        self._directory = replica.settings.data_dir / "member" / "snapshot.db"

    def offer(self, message: Message, header: SnapshotHeader) -> bytes:
        return encode_message(message)

    def pieces(self, reader: Reader, header: SnapshotHeader) -> Iterator[bytes]:
        last = b""
        for piece in Backup(reader).steps():
            if last:
                yield last
            last = piece
        # The last chunk is the backup checksum; drop it, as etcd does not send one.

    def read_offer(self, offer: bytes) -> tuple[Message, SnapshotHeader]:
        message = decode_message(offer)
        if message.snapshot is None:
            raise CorruptionError("the message does not contain a snapshot")
        meta = message.snapshot.meta
        header = SnapshotHeader(
            version=ETCD_API_VERSION,
            cluster_id=self._cluster_id,
            member_id=message.sender,
            index=meta.index,
            term=meta.term,
            conf_state=meta.conf_state,
            revision=0,
            compact_revision=0,
        )
        # Drop the payload. It holds the membership in etcd v2 format, and the database
        # contains the same information.
        return msgspec.structs.replace(message, snapshot=Snapshot(meta)), header

    def incoming(
        self, message: Message, header: SnapshotHeader, token: bytes, inbox: Inbox
    ) -> IncomingSnapshot:
        return IncomingDatabase(
            message, header, token, inbox, self._directory, self._backend, self._layers
        )


class IncomingDatabase(IncomingSnapshot):
    """An etcd database that is being received. ``finish`` converts it."""

    def __init__(
        self,
        message: Message,
        header: SnapshotHeader,
        token: bytes,
        inbox: Inbox,
        directory: Path,
        backend: PluginChoice,
        layers: Layer | None,
    ) -> None:
        super().__init__(message, header, token, inbox.spool())
        self._choice = backend
        self._layers = layers
        self._frames = None if layers is None else FrameWriter(layers)
        self._directory = directory
        self._path = directory / "db"
        try:
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            self._file = self._path.open("wb")
        except OSError as exc:
            raise StorageError(f"the snapshot cannot be stored: {exc}") from exc

    def write(self, piece: bytes) -> None:
        try:
            self._file.write(self._frames.encode(piece) if self._frames else piece)
        except OSError as exc:
            raise StorageError(f"the snapshot could not be written: {exc}") from exc

    def finish(self) -> None:
        self._file.close()
        path = self._directory / "backend"
        backend = open_backend(PluginManager(), self._choice, path, self._layers)
        with closing(backend):
            with BoltFile(self._path, layers=self._layers) as database:
                store = load_member(database, backend, self._directory)
            store.flushes.flush(sync=False)
            store.close()
            with closing(backend.snapshot()) as reader:
                header = describe(reader, self.header.cluster_id, self.header.member_id)
                if header.meta != self.header.meta:
                    raise CorruptionError(
                        f"a snapshot at {self.header.meta} was offered, but the "
                        f"database is at {header.meta}"
                    )
                self.header = header
                for piece in write_snapshot(reader, header):
                    super().write(piece)
        shutil.rmtree(self._directory, ignore_errors=True)
        super().finish()

    def discard(self) -> None:
        self._file.close()
        shutil.rmtree(self._directory, ignore_errors=True)
        super().discard()
