"""What the owner does for the other processes. Everything runs on the store's thread."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

import msgspec

from revstore.errors import ApiError, ConfigError
from revstore.interfaces.transport import (
    Call,
    ClientServer,
    Method,
    MethodKind,
    ServeOptions,
    Transport,
    UnaryFunction,
)
from revstore.proto import rpc_pb2
from revstore_library.client.shared_files import SharedFiles
from revstore_library.embedded.sharing.client_files import kept_leases
from revstore_library.embedded.sharing.methods import FACTS_PATH, REVISIONS, SYNC
from revstore_library.embedded.sharing.stamps import StampWriter
from revstore_library.store.methods import COMPACT
from revstore_member.api.service import build_table
from revstore_member.replica.replica import Replica
from revstore_member.replica.space.retention import RESUME_S
from revstore_member.server.features import Features
from revstore_member.server.hookspecs import Opening, Setup

DRAIN_S = 8.0
"""How long a closing owner lets calls finish; less than ``EXIT_WAIT_S``."""
REQUEST_BYTES_MAX = 1 << 30
"""The member checks its own limit, so that all processes get the same error."""
NEVER_S = 1e9


class OwnerService:
    """Serves the socket, and takes the store over from one owner and on to the next."""

    def __init__(self, replica: Replica, files: SharedFiles, is_takeover: bool) -> None:
        self._replica = replica
        self._files = files
        self._servers: list[ClientServer] = []
        """One for each time that the socket was created."""
        self._stamps: StampWriter | None = None
        self._compact_revision = replica.store.compact_revision
        self._resumed_at = replica.clock.now() + (RESUME_S if is_takeover else 0)
        # Whoever reaches the socket could also open the directory.
        replica.auth.treat_anonymous_as("root")
        own_methods = [
            Method(REVISIONS.method.path, MethodKind.UNARY, self._revisions),
            Method(SYNC.method.path, MethodKind.UNARY, self._sync),
            Method(FACTS_PATH, MethodKind.UNARY, self._facts),
        ]
        # The other features need peers or HTTP.
        settings = replica.settings
        Features(["activity"]).attach(replica, Setup(settings), Opening(settings))
        self._table = build_table(replica, own_methods)
        compact = self._table[COMPACT.path].unary
        assert compact is not None
        delayed = partial(self._after_watches_resume, compact)
        self._table[COMPACT.path] = Method(COMPACT.path, MethodKind.UNARY, delayed)

    async def start(self, transport: Transport) -> None:
        """Listen. The member must be the leader. Raises: ConfigError, OSError."""
        self._inherit_lease_deadlines()
        self._files.reopened.unlink(missing_ok=True)
        self._publish_stamps()
        await self._listen(transport)

    def _publish_stamps(self) -> None:
        # Another member could acknowledge a write before this one has applied it.
        if self._replica.is_only_member and not self._replica.has_external_log:
            with suppress(OSError):  # The others then send us every read.
                self._stamps = StampWriter(self._replica, self._files)

    @property
    def published_revision(self) -> int:
        """The last revision that every local copy respects. Any thread may read it."""
        return (self._stamps or self._replica.store).revision

    def withdraw_stamps(self) -> None:
        """Call this before the member closes."""
        stamps, self._stamps = self._stamps, None
        if stamps is not None:
            stamps.withdraw()

    async def restore_socket(self, transport: Transport) -> None:
        """Listen again if the socket's file was deleted."""
        with suppress(ConfigError, OSError):  # The next check tries again.
            if not self._files.socket.exists():
                await self._listen(transport)

    async def _listen(self, transport: Transport) -> None:
        options = ServeOptions(
            [self._files.socket_url],
            request_bytes_max=REQUEST_BYTES_MAX,
            keepalive_interval_s=NEVER_S,  # The kernel reports a process that is gone.
        )
        self._servers.append(await transport.serve_clients(self._table, options))

    async def stop(self) -> None:
        """Answer the calls that have started, and refuse the others."""
        self._report_progress()
        await asyncio.gather(*(server.drain(DRAIN_S) for server in self._servers))

    def renew_kept_leases(self) -> None:
        """A client that holds its GIL cannot renew them itself."""
        with suppress(OSError):  # The next check tries again.
            for lease_id in kept_leases(self._files):
                self._replica.lessor.extend(lease_id)

    def check_compaction(self) -> None:
        """Move idle watches past a compaction, or they could not resume after it."""
        if self._compact_revision != self._replica.store.compact_revision:
            self._compact_revision = self._replica.store.compact_revision
            self._report_progress()

    def _report_progress(self) -> None:
        for stream in tuple(self._replica.client_watches):
            stream.progress()

    def pass_on_lease_deadlines(self) -> None:
        """Leave them for the next owner. Call it after the last renewal.

        That owner would otherwise restart every TTL, and a dead process would keep its
        locks for as long as workers keep being replaced.
        """
        remaining = msgspec.json.encode(self._replica.lessor.remaining_times())
        with suppress(OSError):
            self._files.leases.write_bytes(remaining)

    def _inherit_lease_deadlines(self) -> None:
        try:
            data = self._files.leases.read_bytes()
        except FileNotFoundError:
            return
        self._files.leases.unlink()  # The first renewal outdates it.
        with suppress(msgspec.DecodeError):
            self._replica.lessor.shorten(
                msgspec.json.decode(data, type=dict[int, float])
            )

    def _after_watches_resume(
        self, serve: UnaryFunction, call: Call, message: bytes
    ) -> None:
        delay_s = max(self._resumed_at - self._replica.clock.now(), 0)
        self._replica.schedule(partial(serve, call, message), delay_s)

    def _revisions(self, call: Call, message: bytes) -> None:
        replica = self._replica
        body = rpc_pb2.HashKVResponse(compact_revision=replica.store.compact_revision)
        call.reply(replica.header() + body.SerializeToString())

    def _facts(self, call: Call, message: bytes) -> None:
        # Only a recording needs this module.
        from revstore_library.embedded.recording.lookup import encode_facts, look_up

        request = rpc_pb2.RangeRequest.FromString(message)
        call.reply(encode_facts(look_up(self._replica, request)))

    def _sync(self, call: Call, message: bytes) -> None:
        def on_flushed(error: ApiError | None) -> None:
            if error is None:
                call.reply(b"")
            else:
                call.fail(error)

        self._replica.flusher.when_flushed(on_flushed)
