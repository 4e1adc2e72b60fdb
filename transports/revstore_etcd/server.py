"""Serves the requests of other members: Raft's paths here, others by the handler.

Paths, checks and status codes are those of rafthttp/http.go.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from aiohttp import ClientError
from aiohttp.web import BaseRequest, Response, Server, StreamResponse

from revstore.common import logs
from revstore.errors import TransportError
from revstore.interfaces.peers import REMOVED, Lane, PeerHandler
from revstore.interfaces.transport import HttpBody
from revstore.version import ETCD_API_VERSION
from revstore_etcd import identity
from revstore_etcd.framing import AppendStream, MessageStream
from revstore_etcd.lanes import PROBE_PATH, StreamLane
from revstore_etcd.snapshots import GONE, SnapshotDownload
from revstore_etcd.snapshots import PATH as SNAPSHOT_PATH
from revstore_net.tls import misfit

if TYPE_CHECKING:
    from revstore_etcd.peers import MemberLinks

_log = logs.get(__name__)

REQUEST_BYTES_MAX = 64 * 1024
"""Maximum size of a non-Raft request."""
CLOSE_S = 1.0

STREAMS = {MessageStream.path: Lane.CONTROL, AppendStream.path: Lane.LOG}
SENDER_UNKNOWN = "error sender not found"


class _Rejection(Exception):  # noqa: N818 - it is a response
    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class PeerServer:
    """Handles peer requests."""

    def __init__(self, owner: MemberLinks, handler: PeerHandler) -> None:
        self._owner = owner
        self._handler = handler
        self._downloads: set[SnapshotDownload] = set()
        self.protocol = Server(
            self._respond, handler_cancellation=True, access_log=None
        )
        """Protocol factory for new connections."""

    async def close(self) -> None:
        """End all requests."""
        for download in self._downloads:
            download.refuse("the member stops")
        self.protocol.pre_shutdown()
        await self.protocol.shutdown(CLOSE_S)

    def end_snapshots_of(self, member: int) -> None:
        """Reject the snapshots of a removed member."""
        for download in self._downloads:
            if download.sender == member:
                download.refuse(REMOVED)

    async def _respond(self, request: BaseRequest) -> StreamResponse:
        headers = {
            identity.CLUSTER: f"{self._owner.options.cluster_id:x}",
            identity.VERSION: ETCD_API_VERSION,
        }
        try:
            response = await self._route(request, headers)
        except _Rejection as refusal:
            response = Response(status=refusal.status, text=f"{refusal}\n")
        if not response.prepared:
            response.headers.update(headers)
        return response

    async def _route(
        self, request: BaseRequest, headers: Mapping[str, str]
    ) -> StreamResponse:
        path = request.path
        if path == PROBE_PATH:
            now = datetime.now(UTC).isoformat()
            return Response(text=json.dumps({"OK": True, "Now": now}))
        if not path.startswith("/raft"):
            self._check_certificate(request, 0)
            return await self._call_handler(request)
        sender = self._sender(request)
        prefix, _, last = path.rpartition("/")
        lane = STREAMS.get(f"{prefix}/")
        if lane is not None and request.method == "GET":
            return await self._send_messages(
                request, identity.read_id(last), lane, headers
            )
        if path == SNAPSHOT_PATH and request.method == "POST":
            return await self._receive_snapshot(request, sender)
        if path == "/raft" and request.method == "POST":
            body = await self._body(request, self._owner.options.message_bytes_max)
            self._owner.deliver(sender, Lane.CONTROL, body)
            return Response(status=204)
        raise _Rejection(404, "404 page not found")

    # ----- identity of the sender

    def _sender(self, request: BaseRequest) -> int:
        """Return the member that sends a Raft request. Raises: _Rejection."""
        owner = self._owner
        headers = request.headers
        sender = identity.read_id(headers.get(identity.SENDER, ""))
        if not identity.is_compatible(headers):
            raise self._rejection(request, sender, 412, identity.INCOMPATIBLE)
        cluster = identity.read_id(headers.get(identity.CLUSTER, ""))
        local_id = owner.options.member_id
        # Only stream requests specify a recipient.
        to = identity.read_id(headers.get(identity.ADDRESSEE, f"{local_id:x}"))
        reason = owner.addressing_error(cluster, to, sender)
        if reason:
            wrong_cluster = cluster != owner.options.cluster_id
            body = identity.OTHER_CLUSTER if wrong_cluster else reason
            raise self._rejection(request, sender, 412, reason, body)
        self._check_certificate(request, sender)
        reason = owner.rejection_reason(sender)
        if reason:
            status = 410 if request.method == "GET" else 403
            raise self._rejection(request, sender, status, reason)
        urls = headers.get(identity.URLS, "")
        if urls and owner.peer(sender) is None:
            self._handler.on_introduced(sender, urls.split(","))
        owner.heard_of(sender)
        return sender

    def _rejection(
        self,
        request: BaseRequest,
        sender: int,
        status: int,
        reason: str,
        body: str = "",
    ) -> _Rejection:
        """Log why a member is rejected, and the response if that is different."""
        _log.warn(
            "rejected a member",
            member=f"{sender:x}",
            peer=request.remote,
            path=request.path,
            reason=reason,
        )
        return _Rejection(status, body or reason)

    def _check_certificate(self, request: BaseRequest, sender: int) -> None:
        """Raises: _Rejection."""
        owner = self._owner
        certificate = request.get_extra_info("peercert")
        hosts = owner.hosts_of(sender) if sender else owner.known_hosts()
        if sender and not hosts:
            # The member is not known yet, so check its certificate against the URLs in
            # its request.
            urls = request.headers.get(identity.URLS, "").split(",")
            hosts = [urlsplit(url).hostname or "" for url in urls]
        reason = misfit(owner.options.tls, certificate, (*hosts, request.remote or ""))
        if reason:
            raise self._rejection(request, sender, 403, reason)

    # ----- requests

    async def _send_messages(
        self, request: BaseRequest, sender: int, lane: Lane, headers: Mapping[str, str]
    ) -> StreamResponse:
        peer = self._owner.peer(sender)
        if peer is None:
            raise self._rejection(request, sender, 404, SENDER_UNKNOWN)
        response = StreamResponse(headers=headers)
        await response.prepare(request)
        target = peer.lanes[lane]
        assert isinstance(target, StreamLane)
        await target.write_to(response)
        return response

    async def _receive_snapshot(
        self, request: BaseRequest, sender: int
    ) -> StreamResponse:
        owner = self._owner
        download = SnapshotDownload(owner.loop, sender, request.content)
        self._downloads.add(download)
        try:
            await download.read_meta(owner.meta_bytes_max)
            owner.opened(download)
            refusal = await asyncio.shield(download.refusal)
        except TransportError as exc:
            raise _Rejection(400, f"{exc}") from exc
        finally:
            self._downloads.discard(download)
            download.refuse(GONE)
        if refusal:
            raise _Rejection(500, refusal)
        return Response(status=204)

    async def _call_handler(self, request: BaseRequest) -> StreamResponse:
        """Pass a non-Raft request to the handler."""
        if self._handler.http is None:
            raise _Rejection(404, "404 page not found")
        body = await self._body(request, REQUEST_BYTES_MAX)
        answered: asyncio.Future[Response] = self._owner.loop.create_future()

        def answer(
            status: int, headers: Mapping[str, str], body: bytes | HttpBody
        ) -> None:
            assert isinstance(body, bytes)
            if not answered.done():
                answered.set_result(Response(status=status, headers=headers, body=body))

        headers = {name.lower(): value for name, value in request.headers.items()}
        self._handler.http.serve(request.method, request.path_qs, headers, body, answer)
        return await answered

    async def _body(self, request: BaseRequest, bytes_max: int) -> bytes:
        """Read the complete body. Raises: _Rejection."""
        parts: list[bytes] = []
        size = 0
        try:
            async for part in request.content.iter_any():
                parts.append(part)
                size += len(part)
                if size > bytes_max:
                    raise _Rejection(413, "request body too large")
        except (OSError, ClientError) as exc:
            raise _Rejection(400, "error reading body") from exc
        return b"".join(parts)
