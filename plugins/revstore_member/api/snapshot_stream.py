"""The Maintenance.Snapshot method.

Invariants:

1. All data comes from a single read view, opened when the stream starts.
2. The file is generated in steps on the reader thread, so it never delays a flush.
3. Memory use is bounded by the output of two steps plus the transport's queue.
4. The caller must have the root role at every step.
"""

from __future__ import annotations

from collections.abc import Iterator

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.backend import Snapshot
from revstore.interfaces.transport import Stream, StreamHandler
from revstore.proto import rpc_pb2
from revstore_member.api.read_views import ReadViews
from revstore_member.api.stream_access import StreamAccess
from revstore_member.replica.replica import Replica
from revstore_member.state.requests import parse

BLOB_BYTES = 32 * 1024
"""Bytes per message, as in etcd."""


class SnapshotStreamer(StreamHandler):
    def __init__(self, replica: Replica, views: ReadViews, stream: Stream) -> None:
        self._views = views
        self._requested = False
        self._replica = replica
        self._stream = stream
        self._access = StreamAccess(replica, stream)
        self._snapshot: Snapshot | None = None
        self._steps: Iterator[bytes] = iter(())
        self._working = False
        """True while the reader thread is running a step."""
        self._closed = False
        self._sent = 0
        self._version = ""

    def on_message(self, message: bytes) -> None:
        """Handle the request; further messages are ignored."""
        if self._requested:
            return
        self._requested = True
        try:
            parse(rpc_pb2.SnapshotRequest.FromString, message)
            self._replica.auth.check_admin(self._access.identify())
        except ApiError as error:
            self._fail(error)
            return
        self._views.open(self._stream, self._on_opened)

    def on_cancel(self) -> None:
        self._close()

    def on_writable(self) -> None:
        self._next_step()

    def _on_opened(self, snapshot: Snapshot | ApiError) -> None:
        if isinstance(snapshot, ApiError):
            self._fail(snapshot)
            return
        self._snapshot = snapshot
        if self._closed:
            self._close()
            return
        self._version = self._replica.status().storage_version
        from revstore_member.backup.save import Backup  # Not needed at startup.

        self._backup = Backup(snapshot)
        self._steps = self._backup.steps()
        self._next_step()

    def _next_step(self) -> None:
        if self._snapshot is None or self._working or self._closed:
            return
        if self._stream.writable():
            self._working = True
            self._replica.shell.run_in_reader(
                lambda: next(self._steps, None), self._on_step_done
            )

    def _on_step_done(self, result: bytes | Exception | None) -> None:
        self._working = False
        if self._closed:
            self._close()
        elif isinstance(result, Exception):
            text = f"revstore: failed to read the snapshot: {result}"
            self._fail(ApiError(errors.Code.UNAVAILABLE, text))
        elif result is None:
            self._close()
            self._stream.finish()
        else:
            self._send(result)

    def _send(self, data: bytes) -> None:
        try:
            self._access.recheck(self._replica.auth.check_admin)
        except ApiError as error:
            self._fail(error)
            return
        self._next_step()  # It runs while this step's output is sent.
        for start in range(0, len(data), BLOB_BYTES):
            blob = data[start : start + BLOB_BYTES]
            self._sent += len(blob)
            # The checksum comes last and does not count toward the size.
            remaining = max(self._backup.size_bytes - self._sent, 0)
            response = rpc_pb2.SnapshotResponse(
                remaining_bytes=remaining, blob=blob, version=self._version
            )
            self._stream.send(response.SerializeToString())

    def _fail(self, error: ApiError) -> None:
        self._close()
        self._stream.fail(error)

    def _close(self) -> None:
        """Stop streaming. The read view is closed once the thread is done with it."""
        self._closed = True
        if not self._working and self._snapshot is not None:
            self._steps = iter(())
            self._views.close(self._snapshot)
            self._snapshot = None
