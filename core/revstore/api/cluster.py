"""etcdserverpb.Cluster: the member list and its changes.

Invariants:

1. Response headers of this service have no revision.
2. Changes are validated against the applied membership, and then by consensus.
3. If consensus supports a single member only, valid changes return FAILED_PRECONDITION,
   and invalid ones etcd's error.
"""

from __future__ import annotations

from functools import partial

from google.protobuf.message import Message

from revstore import errors
from revstore.api.messages import identify, identify_admin
from revstore.api.validation import check_peer_urls
from revstore.errors import ApiError
from revstore.interfaces.transport import Call, Method, MethodKind
from revstore.proto import rpc_pb2
from revstore.replica.replica import Replica
from revstore.requests import MemberChange, MemberChangeKind, parse
from revstore.state.auth.tokens import token_of

SINGLE_MEMBER = ApiError(
    errors.Code.FAILED_PRECONDITION,
    "revstore: the consensus plugin of this member supports a single member only; to "
    "change the membership, use a plugin for clusters, such as 'raft'",
)
"""Error for membership changes if consensus supports a single member only."""

_parse_add = rpc_pb2.MemberAddRequest.FromString
_parse_remove = rpc_pb2.MemberRemoveRequest.FromString
_parse_update = rpc_pb2.MemberUpdateRequest.FromString
_parse_list = rpc_pb2.MemberListRequest.FromString
_parse_promote = rpc_pb2.MemberPromoteRequest.FromString


def methods(replica: Replica) -> list[Method]:
    """Return the methods of the service."""
    service = ClusterService(replica)
    unary = {
        "MemberAdd": service.add,
        "MemberRemove": service.remove,
        "MemberUpdate": service.update,
        "MemberList": service.list,
        "MemberPromote": service.promote,
    }
    return [
        Method(
            path=f"/etcdserverpb.Cluster/{name}",
            kind=MethodKind.UNARY,
            unary=function,
        )
        for name, function in unary.items()
    ]


class ClusterService:
    """The methods, as ``UnaryFunction``."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def add(self, call: Call, message: bytes) -> None:
        """MemberAdd."""
        replica = self._replica
        try:
            request = parse(_parse_add, message)
            urls = check_peer_urls(request.peerURLs)
            identify_admin(replica, call)
            self._check_urls_free(urls, member_id=0)
            change = MemberChange(
                kind=MemberChangeKind.ADD,
                peer_urls=urls,
                is_learner=request.isLearner,
            )
        except ApiError as error:
            call.fail(error)
            return
        self._change(call, change, partial(self._added, call, frozenset(urls)))

    def remove(self, call: Call, message: bytes) -> None:
        """MemberRemove."""
        try:
            request = parse(_parse_remove, message)
            identify_admin(self._replica, call)
            member = self._member(request.ID)
            if not member.isLearner:
                self._check_voters_left(member.ID)
            change = MemberChange(kind=MemberChangeKind.REMOVE, member_id=member.ID)
        except ApiError as error:
            call.fail(error)
            return
        response = partial(self._changed, call, rpc_pb2.MemberRemoveResponse)
        self._change(call, change, response)

    def update(self, call: Call, message: bytes) -> None:
        """MemberUpdate."""
        try:
            request = parse(_parse_update, message)
            identify_admin(self._replica, call)
            member = self._member(request.ID)
            urls = check_peer_urls(request.peerURLs)
            self._check_urls_free(urls, member.ID)
            change = MemberChange(
                kind=MemberChangeKind.UPDATE, member_id=member.ID, peer_urls=urls
            )
        except ApiError as error:
            call.fail(error)
            return
        response = partial(self._changed, call, rpc_pb2.MemberUpdateResponse)
        self._change(call, change, response)

    def promote(self, call: Call, message: bytes) -> None:
        """MemberPromote."""
        try:
            request = parse(_parse_promote, message)
            identify_admin(self._replica, call)
            member = self._member(request.ID)
            if not member.isLearner:
                raise errors.MEMBER_NOT_LEARNER.fresh()
            change = MemberChange(
                kind=MemberChangeKind.PROMOTE,
                member_id=member.ID,
                token=token_of(call.metadata()) or "",
            )
        except ApiError as error:
            call.fail(error)
            return
        response = partial(self._changed, call, rpc_pb2.MemberPromoteResponse)
        self._change(call, change, response)

    def list(self, call: Call, message: bytes) -> None:
        """MemberList; with auth enabled, any authenticated user may call it."""
        replica = self._replica
        try:
            request = parse(_parse_list, message)
            replica.auth.check_authenticated(identify(replica, call))
        except ApiError as error:
            call.fail(error)
            return
        if request.linearizable:
            response = partial(self._changed, call, rpc_pb2.MemberListResponse)
            replica.read(response)
        else:
            self._changed(call, rpc_pb2.MemberListResponse, None)

    def _change(self, call: Call, change: MemberChange, answer: partial[None]) -> None:
        if not self._replica.multi_member:
            call.fail(SINGLE_MEMBER)
        else:
            self._replica.change_members(change, answer)

    def _changed(
        self,
        call: Call,
        response: type[Message],
        error: ApiError | None,
    ) -> None:
        """Respond with all members."""
        if error is not None:
            call.fail(error)
            return
        body = response(members=self._replica.members()).SerializeToString()
        call.reply(self._replica.header_no_revision() + body)

    def _added(self, call: Call, urls: frozenset[str], error: ApiError | None) -> None:
        """Respond with the new member and all members."""
        if error is not None:
            call.fail(error)
            return
        members = self._replica.members()
        # URLs belong to one member; others may have been added meanwhile.
        new = next((member for member in members if urls == set(member.peerURLs)), None)
        body = rpc_pb2.MemberAddResponse(member=new, members=members)
        header = self._replica.header_no_revision()
        call.reply(header + body.SerializeToString())

    def _member(self, member_id: int) -> rpc_pb2.Member:
        member = self._by_id().get(member_id)
        if member is None:
            raise errors.MEMBER_NOT_FOUND.fresh()
        return member

    def _check_urls_free(self, urls: tuple[str, ...], member_id: int) -> None:
        others = self._by_id()
        others.pop(member_id, None)
        if any(not set(urls).isdisjoint(other.peerURLs) for other in others.values()):
            raise errors.PEER_URL_EXIST.fresh()

    def _check_voters_left(self, leaving: int) -> None:
        staying = self._by_id()
        staying.pop(leaving, None)
        if all(member.isLearner for member in staying.values()):
            raise errors.MEMBER_NOT_ENOUGH_STARTED.fresh()

    def _by_id(self) -> dict[int, rpc_pb2.Member]:
        return {member.ID: member for member in self._replica.members()}
