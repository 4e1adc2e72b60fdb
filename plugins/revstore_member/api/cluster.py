"""The etcdserverpb.Cluster service: listing and changing members.

Changes are validated against the applied membership here, and again by the
consensus plugin.
As in etcd, response headers carry no revision.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from urllib.parse import urlsplit

from google.protobuf.message import Message

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.transport import Method
from revstore.proto import rpc_pb2
from revstore_member.api.messages import RequestContext, unary_methods
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.tokens import get_token
from revstore_member.state.requests import MemberChange, MemberChangeKind

SINGLE_MEMBER = ApiError(
    errors.Code.FAILED_PRECONDITION,
    "revstore: this consensus plugin supports only a single member; to change the "
    "membership, use a replicated plugin such as 'raft'",
)


def methods(replica: Replica) -> list[Method]:
    return unary_methods(
        replica,
        "etcdserverpb.Cluster",
        MemberAdd=_add,
        MemberRemove=_remove,
        MemberUpdate=_update,
        MemberList=_list,
        MemberPromote=_promote,
    )


def _add(context: RequestContext, request: rpc_pb2.MemberAddRequest) -> None:
    urls = _parse_urls(context.replica, request.peerURLs)
    context.require_admin()
    _check_urls_unused(context.replica, urls, member_id=0)

    def response(members: Sequence[rpc_pb2.Member]) -> Message:
        # Match on URLs, because other members may have been added concurrently.
        added = next((m for m in members if set(m.peerURLs) == set(urls)), None)
        return rpc_pb2.MemberAddResponse(member=added, members=members)

    change = MemberChange(
        kind=MemberChangeKind.ADD, peer_urls=urls, is_learner=request.isLearner
    )
    _propose(context, change, response)


def _remove(context: RequestContext, request: rpc_pb2.MemberRemoveRequest) -> None:
    context.require_admin()
    member = _find_member(context.replica, request.ID)
    if [m.ID for m in context.replica.members() if not m.isLearner] == [member.ID]:
        raise errors.MEMBER_NOT_ENOUGH_STARTED.fresh()
    change = MemberChange(kind=MemberChangeKind.REMOVE, member_id=member.ID)
    _propose(context, change, rpc_pb2.MemberRemoveResponse)


def _update(context: RequestContext, request: rpc_pb2.MemberUpdateRequest) -> None:
    context.require_admin()
    member = _find_member(context.replica, request.ID)
    urls = _parse_urls(context.replica, request.peerURLs)
    _check_urls_unused(context.replica, urls, member.ID)
    change = MemberChange(
        kind=MemberChangeKind.UPDATE, member_id=member.ID, peer_urls=urls
    )
    _propose(context, change, rpc_pb2.MemberUpdateResponse)


def _promote(context: RequestContext, request: rpc_pb2.MemberPromoteRequest) -> None:
    context.require_admin()
    if not _find_member(context.replica, request.ID).isLearner:
        raise errors.MEMBER_NOT_LEARNER.fresh()
    token = get_token(context.call.metadata()) or ""
    change = MemberChange(
        kind=MemberChangeKind.PROMOTE, member_id=request.ID, token=token
    )
    _propose(context, change, rpc_pb2.MemberPromoteResponse)


def _list(context: RequestContext, request: rpc_pb2.MemberListRequest) -> None:
    context.require_user()
    reply = partial(_reply, context, rpc_pb2.MemberListResponse)
    if request.linearizable:
        context.replica.read(context.then(reply))
    else:
        reply()


def _propose(
    context: RequestContext, change: MemberChange, response: Callable[..., Message]
) -> None:
    # Checked last, so that invalid changes still get etcd's errors.
    if not context.replica.multi_member:
        raise SINGLE_MEMBER.fresh()
    done = context.then(partial(_reply, context, response))
    context.replica.change_members(change, done)


def _reply(context: RequestContext, response: Callable[..., Message]) -> None:
    body = response(members=context.replica.members()).SerializeToString()
    context.call.reply(context.replica.header_no_revision() + body)


def _find_member(replica: Replica, member_id: int) -> rpc_pb2.Member:
    for member in replica.members():
        if member_id == member.ID:
            return member
    raise errors.MEMBER_NOT_FOUND.fresh()


def _check_urls_unused(replica: Replica, urls: Sequence[str], member_id: int) -> None:
    for member in replica.members():
        if member_id != member.ID and not set(urls).isdisjoint(member.peerURLs):
            raise errors.PEER_URL_EXIST.fresh()


def _parse_urls(replica: Replica, urls: Sequence[str]) -> tuple[str, ...]:
    schemes = () if replica.links is None else replica.links.schemes
    if not urls or not all(is_peer_url(url, schemes) for url in urls):
        raise errors.MEMBER_BAD_URLS.fresh()
    return tuple(sorted(urls))


def is_peer_url(url: str, own_schemes: Sequence[str] = ()) -> bool:
    """Return True for ``http(s)://host:port`` with no path or password, or a socket URL.

    One of the transport's ``own_schemes`` may stand for ``http``.
    """
    if url != url.strip():
        return False
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        return False
    # etcd accepts a password, and then shows it to every client in the member list.
    if parts.password is not None:
        return False
    if parts.scheme in ("unix", "unixs"):
        return bool(parts.netloc or parts.path)
    if parts.scheme not in ("http", "https", *own_schemes):
        return False
    return bool(parts.hostname) and port is not None and not parts.path
