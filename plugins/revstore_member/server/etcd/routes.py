"""Serves the HTTP requests that etcd members send to each other.

Paths, status codes and messages follow etcdserver/api/etcdhttp/peer.go,
lease/leasehttp/http.go and etcdserver/corrupt.go. The transport handles Raft messages.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

import msgspec

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.transport_tools import TEXT
from revstore.proto import lease_pb2, rpc_pb2
from revstore_member.api.http import JSON, HttpCall, HttpRoutes
from revstore_member.api.http_version import add_version
from revstore_member.replica.cluster import corruption
from revstore_member.replica.peers.calls import DIGEST
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving import forwarding
from revstore_member.replica.space.shrink_turns import SHRINK_TURN
from revstore_member.server.etcd import calls
from revstore_member.server.old_releases import PROGRAM
from revstore_member.state.apply.cluster import member_context
from revstore_member.state.requests import MemberChange, MemberChangeKind, OnResponse

PROTOBUF = {"content-type": "application/protobuf"}

STATUS = {
    errors.MEMBER_NOT_FOUND: 404,
    errors.MEMBER_NOT_LEARNER: 412,
    errors.LEARNER_NOT_READY: 412,
    errors.TIMEOUT: 408,
}
"""HTTP status by error; 500 for all others."""


def peer_routes(replica: Replica) -> HttpRoutes:
    """Return the routes for the peer port."""
    routes = HttpRoutes()
    add_version(routes, replica)
    for path, function in {
        "/members": _members,
        calls.PROMOTE: _promote,
        calls.HASH_KV: _hash,
        calls.LEASES: _renew,
        calls.LEASES_INTERNAL: _time_to_live,
        calls.DOWNGRADE_ENABLED: _downgrade,
    }.items():
        routes.register(path, partial(function, replica))
    routes.register(calls.PROGRAM, partial(_serve, replica, PROGRAM, TEXT))
    routes.register(calls.DIGEST, partial(_serve, replica, DIGEST, JSON))
    routes.register(calls.SHRINK_TURN, partial(_serve, replica, SHRINK_TURN, TEXT))
    return routes


def _fail(call: HttpCall, error: ApiError) -> None:
    call.text(STATUS.get(error, 500), f"{error.message}\n")


def _members(replica: Replica, call: HttpCall) -> None:
    if call.require_get():
        members = b",".join(map(member_context, replica.cluster.members()))
        call.respond(200, {"content-type": "application/json"}, b"[%b]\n" % members)


def _promote(replica: Replica, call: HttpCall) -> None:
    id_text = call.path.removeprefix(calls.PROMOTE)
    if not id_text.isdecimal():
        call.text(404, f"member {id_text} not found in cluster\n")
        return

    def on_response(response: bytes | ApiError) -> None:
        if isinstance(response, ApiError):
            _fail(call, response)
        else:
            _members(replica, msgspec.structs.replace(call, method="GET"))

    try:
        replica.auth.check_admin(replica.authenticate(call.headers))
    except ApiError as exc:
        _fail(call, exc)
        return
    change = MemberChange(MemberChangeKind.PROMOTE, member_id=int(id_text))
    body = forwarding.encode_change(change)
    replica.calls.serve_local(forwarding.MEMBER_CHANGE, body, on_response)


def _hash(replica: Replica, call: HttpCall) -> None:
    try:
        request = msgspec.json.decode(call.body, type=calls.EtcdHashRequest)
    except msgspec.MsgspecError:
        call.text(400, "error unmarshalling request\n")
        return

    def on_response(response: bytes | ApiError) -> None:
        if isinstance(response, ApiError):
            call.text(400, f"{response.message}\n")
            return
        report = corruption.decode_hash_report(response)
        if report.missing:
            call.text(400, f"{calls.FUTURE_REVISION}\n")
            return
        header = calls.HashHeader(report.revision)
        revision = request.revision or report.revision
        etcd_response = calls.EtcdHashResponse(
            header, report.hash, report.compact_revision, revision
        )
        call.json(200, etcd_response)

    # etcd asks for a compaction's hash like any other.
    if 0 < request.revision <= replica.store.compact_revision:
        replica.store.request_compaction_hashes()
    body = corruption.encode_hash_request(corruption.HashRequest(request.revision, 0))
    replica.calls.serve_local(corruption.HASH_KV, body, on_response)


def _serve(
    replica: Replica, name: str, headers: Mapping[str, str], call: HttpCall
) -> None:
    def on_response(response: bytes | ApiError) -> None:
        if isinstance(response, ApiError):
            call.text(400, f"{response.message}\n")
        else:
            call.respond(200, headers, response)

    if call.require_get():
        replica.calls.serve_local(name, call.body, on_response)


def _renew(replica: Replica, call: HttpCall) -> None:
    def convert(body: bytes) -> bytes | None:
        return body if rpc_pb2.LeaseKeepAliveResponse.FromString(body).TTL else None

    replica.leases.serve_forwarded(
        "LeaseKeepAlive", call.body, _lease_response(call, convert)
    )


def _time_to_live(replica: Replica, call: HttpCall) -> None:
    def convert(body: bytes) -> bytes | None:
        response = rpc_pb2.LeaseTimeToLiveResponse.FromString(body)
        if response.TTL < 0:
            return None
        response.header.SetInParent()
        return lease_pb2.LeaseInternalResponse(
            LeaseTimeToLiveResponse=response
        ).SerializeToString()

    # The LeaseInternalRequest contains only this request.
    request = lease_pb2.LeaseInternalRequest.FromString(call.body)
    message = request.LeaseTimeToLiveRequest.SerializeToString()
    replica.leases.serve_forwarded(
        "LeaseTimeToLive", message, _lease_response(call, convert)
    )


def _lease_response(
    call: HttpCall, convert: Callable[[bytes], bytes | None]
) -> OnResponse:
    """Return a callback that responds to the HTTP call.

    ``convert`` translates the leader's response, or returns None for an unknown lease.
    """

    def on_response(response: bytes | ApiError) -> None:
        if isinstance(response, ApiError):
            _fail(call, response)
        elif (body := convert(response)) is None:
            call.text(404, "lease not found\n")
        else:
            call.respond(200, PROTOBUF, body)

    return on_response


def _downgrade(replica: Replica, call: HttpCall) -> None:
    def on_read(error: ApiError | None) -> None:
        if error is not None:
            call.text(500, f"failed linearized read: {error.message}\n")
        else:
            enabled = bool(replica.cluster.downgrade_target())
            call.respond(200, TEXT, b"true" if enabled else b"false")

    if call.require_get():
        replica.read(on_read)
