"""Serves peer requests. Raft paths are handled here; the rest go to the handler.

Paths, checks and status codes follow rafthttp/http.go.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from datetime import UTC, datetime

from aiohttp import ClientError
from aiohttp.web import BaseRequest, Response, Server, StreamResponse

from revstore.errors import TransportError
from revstore.interfaces.etcd_peers import INCOMPATIBLE
from revstore.interfaces.peers import REMOVED, Lane, PeerHandler
from revstore.interfaces.transport import HttpBody
from revstore.version import ETCD_API_VERSION
from revstore_etcd import identity
from revstore_etcd.framing import AppendStream, MessageStream
from revstore_etcd.lanes import PROBE_PATH, StreamLane
from revstore_etcd.snapshots import PATH as SNAPSHOT_PATH
from revstore_etcd.snapshots import SnapshotDownload
from revstore_net.errors import HttpStatusError
from revstore_net.link import CLOSE_S
from revstore_net.peers.base import STOPPING, BasePeers, log_rejection
from revstore_net.peers.streams import SENDER_GONE

REQUEST_BYTES_MAX = 64 * 1024
"""Maximum size of a non-Raft request."""

IDLE_TIMEOUT_S = 30.0
"""For a connection without a request. aiohttp's client keeps one for 15 seconds."""
STREAMS = {MessageStream.path: Lane.CONTROL, AppendStream.path: Lane.LOG}
SENDER_UNKNOWN = "error sender not found"
BROWSER_HEADERS = ("Origin", "Accept-Language")
"""Members send neither. After DNS rebinding, a page's GET has no Origin, and it could
open a stream of log entries. But a page cannot remove its browser's Accept-Language."""
FROM_BROWSER = "this port is for members, and refuses requests from web browsers"


class PeerServer:
    """Handles peer requests."""

    def __init__(self, peers: BasePeers, handler: PeerHandler) -> None:
        self._peers = peers
        self._handler = handler
        self._downloads: set[SnapshotDownload] = set()
        self.protocol = Server(
            self._respond,
            handler_cancellation=True,
            access_log=None,
            keepalive_timeout=IDLE_TIMEOUT_S,
        )
        """Protocol factory for new connections."""

    async def close(self) -> None:
        """Abort all in-flight requests."""
        for download in self._downloads:
            download.refuse(STOPPING)
        self.protocol.pre_shutdown()
        await self.protocol.shutdown(CLOSE_S)

    def reject_snapshots(self, member: int) -> None:
        """Reject any snapshots being received from a removed member."""
        for download in self._downloads:
            if download.sender == member:
                download.refuse(REMOVED)

    async def _respond(self, request: BaseRequest) -> StreamResponse:
        headers = {
            identity.CLUSTER: f"{self._peers.options.cluster_id:x}",
            identity.VERSION: ETCD_API_VERSION,
        }
        try:
            response = await self._route(request, headers)
        except HttpStatusError as rejection:
            response = Response(status=rejection.status, text=f"{rejection}\n")
        if not response.prepared:
            response.headers.update(headers)
        return response

    async def _route(
        self, request: BaseRequest, headers: Mapping[str, str]
    ) -> StreamResponse:
        path = request.path
        is_raft = path.startswith("/raft")
        sender = identity.parse_id(request.headers.get(identity.SENDER, ""))
        if any(name in request.headers for name in BROWSER_HEADERS):
            raise HttpStatusError(403, FROM_BROWSER)
        self._check_certificate(request, sender if is_raft else 0)
        if path == PROBE_PATH:
            now = datetime.now(UTC).isoformat()
            return Response(text=json.dumps({"OK": True, "Now": now}))
        if not is_raft:
            return await self._call_handler(request)
        self._authenticate(request, sender)
        prefix, _, path_id = path.rpartition("/")
        lane = STREAMS.get(f"{prefix}/")
        if lane is not None and request.method == "GET":
            return await self._send_messages(
                request, identity.parse_id(path_id), lane, headers
            )
        if path == SNAPSHOT_PATH and request.method == "POST":
            return await self._receive_snapshot(request, sender)
        if path == "/raft" and request.method == "POST":
            body = await self._read_body(request, self._peers.options.message_bytes_max)
            self._peers.deliver(sender, Lane.CONTROL, body)
            return Response(status=204)
        raise HttpStatusError(404, "404 page not found")

    def _authenticate(self, request: BaseRequest, sender: int) -> None:
        """Validate a Raft request's headers."""
        peers = self._peers
        headers = request.headers
        cluster = identity.parse_id(headers.get(identity.CLUSTER, ""))
        local_id = peers.options.member_id
        # Only stream requests specify a recipient.
        to = identity.parse_id(headers.get(identity.RECIPIENT, f"{local_id:x}"))
        reason = peers.addressing_error(cluster, to, sender)
        if reason:
            wrong_cluster = cluster != peers.options.cluster_id
            body = identity.CLUSTER_MISMATCH if wrong_cluster else reason
            raise _rejection(request, sender, 412, reason, body)
        if not identity.is_compatible(headers):
            peers.report_rejected(sender, INCOMPATIBLE)
            raise _rejection(request, sender, 412, INCOMPATIBLE)
        reason = peers.rejection_reason(sender)
        if reason:
            status = 410 if request.method == "GET" else 403
            raise _rejection(request, sender, status, reason)
        urls = headers.get(identity.URLS, "")
        if urls and peers.peer(sender) is None:
            self._handler.on_introduced(sender, urls.split(","))
        peers.on_contact(sender)

    def _check_certificate(self, request: BaseRequest, sender: int) -> None:
        address = request.remote or ""
        certificate = request.get_extra_info("peercert")
        if reason := self._peers.certificate_error(sender, certificate, address):
            raise _rejection(request, sender, 403, reason)

    async def _send_messages(
        self, request: BaseRequest, sender: int, lane: Lane, headers: Mapping[str, str]
    ) -> StreamResponse:
        peer = self._peers.peer(sender)
        if peer is None:
            raise _rejection(request, sender, 404, SENDER_UNKNOWN)
        response = StreamResponse(headers=headers)
        await response.prepare(request)
        target = peer.lanes[lane]
        assert isinstance(target, StreamLane)
        await target.write_to(response)
        return response

    async def _receive_snapshot(
        self, request: BaseRequest, sender: int
    ) -> StreamResponse:
        peers = self._peers
        download = SnapshotDownload(peers.loop, sender, request.content)
        self._downloads.add(download)
        try:
            await download.read_meta(peers.meta_bytes_max)
            peers.deliver_stream(download)
            rejection = await asyncio.shield(download.rejection)
        except TransportError as exc:
            raise HttpStatusError(400, f"{exc}") from exc
        finally:
            self._downloads.discard(download)
            download.refuse(SENDER_GONE)
        if rejection:
            raise HttpStatusError(500, rejection)
        return Response(status=204)

    async def _call_handler(self, request: BaseRequest) -> StreamResponse:
        """Pass a non-Raft request to the handler."""
        if self._handler.http is None:
            raise HttpStatusError(404, "404 page not found")
        body = await self._read_body(request, REQUEST_BYTES_MAX)
        response: asyncio.Future[Response] = self._peers.loop.create_future()

        def respond(
            status: int, headers: Mapping[str, str], body: bytes | HttpBody
        ) -> None:
            assert isinstance(body, bytes)
            if not response.done():
                response.set_result(Response(status=status, headers=headers, body=body))

        headers = {name.lower(): value for name, value in request.headers.items()}
        self._handler.http.serve(
            request.method, request.path_qs, headers, body, respond
        )
        return await response

    async def _read_body(self, request: BaseRequest, bytes_max: int) -> bytes:
        body = bytearray()
        try:
            async for part in request.content.iter_any():
                body += part
                if len(body) > bytes_max:
                    raise HttpStatusError(413, "request body too large")
        except (OSError, ClientError) as exc:
            raise HttpStatusError(400, "error reading body") from exc
        return bytes(body)


def _rejection(
    request: BaseRequest, sender: int, status: int, reason: str, body: str = ""
) -> HttpStatusError:
    """Log a rejection and return the error. The body defaults to the reason."""
    log_rejection(sender, request.remote or "", reason, path=request.path)
    return HttpStatusError(status, body or reason)
