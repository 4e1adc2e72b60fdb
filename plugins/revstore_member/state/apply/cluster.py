"""The replicated membership: current and removed members.

Layout of the "cluster" keyspace:

    ``m`` + member id  membershippb.Member
    ``r`` + member id  empty; tombstone of a removed member
    ``l`` + member id  membershippb.Member; a removed voter that is needed until joint
                       consensus ends, and must be reachable until then
    ``conf``           raftpb.ConfState
    ``version``        the cluster version
    ``downgrade``      target version, while a downgrade is running
    ``outdated``       empty; the data is an old copy, or the log was lost
    ``history``        the record of restores and recoveries; see ``recoveries_row``
"""

from __future__ import annotations

import json
from struct import pack, unpack

from google.protobuf.message import DecodeError

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError, CorruptionError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
)
from revstore.proto import membership_pb2, raft_pb2, rpc_pb2
from revstore.types import ConfState, Entry, EntryType
from revstore_member.state.apply.faults import is_out_of_memory
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.store import Store

LOG = logs.get(__name__)

NO_CHANGE = ConfChange((ConfChangeSingle(ConfChangeType.UPDATE_NODE, 0),))
"""A no-op for consensus: it updates member 0, which does not exist."""

_REQUIRES_MEMBER = frozenset({ConfChangeType.REMOVE_NODE, ConfChangeType.UPDATE_NODE})
MEMBER, REMOVED, CONF, VERSION = b"m", b"r", b"conf", b"version"
LEAVING = b"l"
DOWNGRADE = b"downgrade"
OUTDATED = b"outdated"


IS_PROMOTE = "isPromote"


def promotion_context(member_id: int) -> bytes:
    """Encode the context for a learner promotion, in etcd's JSON format."""
    return json.dumps({"id": member_id, "peerURLs": None, IS_PROMOTE: True}).encode()


def member_context(member: membership_pb2.Member) -> bytes:
    """Encode a member as a membership change context, in etcd's JSON format."""
    fields: dict[str, object] = {"id": member.ID}
    fields["peerURLs"] = list(member.raft_attributes.peer_urls)
    if member.raft_attributes.is_learner:
        fields["isLearner"] = True
    if member.member_attributes.name:
        fields["name"] = member.member_attributes.name
    if member.member_attributes.client_urls:
        fields["clientURLs"] = list(member.member_attributes.client_urls)
    return json.dumps(fields, separators=(",", ":")).encode()


def parse_member_context(context: bytes) -> membership_pb2.Member | None:
    """Decode the member from a membership change context, or None if it is empty.

    Raises:
        CorruptionError: the context is malformed.
    """
    if not context:
        return None
    try:
        fields = json.loads(context)
        return membership_pb2.Member(
            ID=fields["id"],
            raft_attributes=membership_pb2.RaftAttributes(
                peer_urls=fields.get("peerURLs") or [],
                is_learner=bool(fields.get("isLearner")),
            ),
            member_attributes=membership_pb2.Attributes(
                name=fields.get("name", ""), client_urls=fields.get("clientURLs") or []
            ),
        )
    except (ValueError, KeyError, TypeError) as exc:
        raise CorruptionError(f"membership change is corrupt: {exc}") from exc


def decode_conf_change(entry: Entry) -> ConfChange:
    """Decode a membership change; an invalid one becomes a no-op."""
    try:
        change = _decode_conf_change(entry)
        parse_member_context(change.context)
    except (DecodeError, ValueError, CorruptionError) as exc:
        if is_out_of_memory(exc):
            raise
        LOG.error(
            "skipped an invalid membership change", index=entry.index, reason=f"{exc}"
        )
        return NO_CHANGE
    return change


def _decode_conf_change(entry: Entry) -> ConfChange:
    if entry.type == EntryType.CONF_CHANGE:
        v1_change = raft_pb2.ConfChange.FromString(entry.data)
        step = ConfChangeSingle(ConfChangeType(v1_change.type), v1_change.node_id)
        return ConfChange((step,), context=v1_change.context)
    v2_change = raft_pb2.ConfChangeV2.FromString(entry.data)
    return ConfChange(
        tuple(
            ConfChangeSingle(ConfChangeType(step.type), step.node_id)
            for step in v2_change.changes
        ),
        ConfChangeTransition(v2_change.transition),
        v2_change.context,
    )


def decode_conf_state(row: bytes) -> ConfState:
    stored = raft_pb2.ConfState.FromString(row)
    return ConfState(
        tuple(stored.voters),
        tuple(stored.learners),
        tuple(stored.voters_outgoing),
        tuple(stored.learners_next),
        stored.auto_leave,
    )


class ClusterState:
    """The membership at the applied index."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.version = ""
        """The cluster version; empty until it is decided."""
        self.reload()
        self._learners_max: int | None = None

    def limit_learners(self, count: int) -> None:
        """Enforce a limit at apply time, as etcd does, for a cluster with etcd members.

        It must be the same on all members.
        """
        self._learners_max = count

    def reload(self) -> None:
        """Reload the cluster version after the store's contents have been replaced."""
        row = self._store.system.get(tables.CLUSTER, VERSION)
        self.version = "" if row is None else row.decode()

    def members(self) -> list[membership_pb2.Member]:
        """Return all members, sorted by ID."""
        rows = self._store.system.scan(tables.CLUSTER, MEMBER, b"n")
        return [membership_pb2.Member.FromString(value) for _, value in rows]

    def leaving(self) -> list[membership_pb2.Member]:
        """Return the removed voters that joint consensus still needs, sorted by ID."""
        rows = self._store.system.scan(tables.CLUSTER, LEAVING, MEMBER)
        return [membership_pb2.Member.FromString(value) for _, value in rows]

    def member(self, member_id: int) -> membership_pb2.Member | None:
        """Return a member, or None if it is unknown or removed."""
        row = self._store.system.get(tables.CLUSTER, MEMBER + pack(">Q", member_id))
        return None if row is None else membership_pb2.Member.FromString(row)

    def removed(self) -> list[int]:
        """Return the IDs of removed members in ascending order."""
        rows = self._store.system.scan(tables.CLUSTER, REMOVED, b"s")
        return [unpack(">Q", key[len(REMOVED) :])[0] for key, _ in rows]

    def is_removed(self, member_id: int) -> bool:
        """Return whether the member was removed; it may still be in ``leaving``."""
        key = REMOVED + pack(">Q", member_id)
        return self._store.system.get(tables.CLUSTER, key) is not None

    def forget_removed(self) -> None:
        """Delete the tombstones, so that removed members can be added again."""
        for member_id in self.removed():
            self._store.system.delete(tables.CLUSTER, REMOVED + pack(">Q", member_id))

    def api_members(self) -> list[rpc_pb2.Member]:
        """Return all members as API messages."""
        return [
            rpc_pb2.Member(
                ID=member.ID,
                name=member.member_attributes.name,
                peerURLs=member.raft_attributes.peer_urls,
                clientURLs=member.member_attributes.client_urls,
                isLearner=member.raft_attributes.is_learner,
            )
            for member in self.members()
        ]

    def conf_state(self) -> ConfState | None:
        """Return the ConfState at the applied index, or None before the first one."""
        row = self._store.system.get(tables.CLUSTER, CONF)
        return None if row is None else decode_conf_state(row)

    def learners(self) -> frozenset[int]:
        """Return the learner IDs as of the applied index."""
        conf = self.conf_state()
        return frozenset(conf.learners if conf else ())

    def set_conf_state(self, conf: ConfState) -> None:
        """Store the ConfState; it is flushed together with the applied index."""
        message = raft_pb2.ConfState(
            voters=conf.voters,
            learners=conf.learners,
            voters_outgoing=conf.voters_outgoing,
            learners_next=conf.learners_next,
            auto_leave=conf.auto_leave,
        )
        row = message.SerializeToString()
        self._store.system.put(tables.CLUSTER, CONF, row)
        for member in self.leaving():
            if member.ID not in conf.voters_outgoing:
                key = LEAVING + pack(">Q", member.ID)
                self._store.system.delete(tables.CLUSTER, key)

    def check_change(self, change: ConfChange) -> ApiError | None:
        """Return an error if a change conflicts with the membership, else None.

        Changes can be proposed concurrently, so only the check at apply time sees their
        final order.
        """
        proposed = parse_member_context(change.context)
        is_promotion = proposed is not None and bool(
            json.loads(change.context).get(IS_PROMOTE)
        )
        for step in change.changes:
            existing = self.member(step.node_id)
            if self.is_removed(step.node_id):
                return errors.MEMBER_NOT_FOUND
            if is_promotion or step.type in _REQUIRES_MEMBER:
                if existing is None:
                    return errors.MEMBER_NOT_FOUND
                if is_promotion and not existing.raft_attributes.is_learner:
                    return errors.MEMBER_NOT_LEARNER
            elif existing is not None and not (
                existing.raft_attributes.is_learner and proposed is None
            ):
                return errors.MEMBER_EXIST
            elif (
                step.type == ConfChangeType.ADD_LEARNER_NODE
                and self._at_learner_limit()
            ):
                return errors.TOO_MANY_LEARNERS
            if proposed is not None and self._urls_in_use(proposed):
                return errors.PEER_URL_EXIST
        return None

    def _at_learner_limit(self) -> bool:
        """Return whether the learner limit has been reached."""
        learners = [m for m in self.members() if m.raft_attributes.is_learner]
        return self._learners_max is not None and len(learners) >= self._learners_max

    def _urls_in_use(self, proposed: membership_pb2.Member) -> bool:
        proposed_urls = set(proposed.raft_attributes.peer_urls)
        return any(
            proposed_urls & set(member.raft_attributes.peer_urls)
            for member in self.members()
            if member.ID != proposed.ID
        )

    def apply_change(self, change: ConfChange) -> None:
        """Add, update, promote or remove members according to a committed change."""
        proposed = parse_member_context(change.context)
        for step in change.changes:
            if step.type == ConfChangeType.REMOVE_NODE:
                self._remove(step.node_id)
                continue
            member = self.member(step.node_id)
            if proposed is not None and step.node_id == proposed.ID:
                member = self._merge_member(member, proposed)
            if member is None:
                continue
            if step.type != ConfChangeType.UPDATE_NODE:
                learner = step.type == ConfChangeType.ADD_LEARNER_NODE
                member.raft_attributes.is_learner = learner
            self._save(member)

    def set_attributes(
        self, request: membership_pb2.ClusterMemberAttrSetRequest
    ) -> None:
        """Store the name and client URLs that a member publishes."""
        member = self.member(request.member_ID)
        if member is not None:
            member.member_attributes.CopyFrom(request.member_attributes)
            self._save(member)

    def set_outdated(self, outdated: bool) -> None:
        """Record whether this member has lost entries that it acknowledged."""
        if outdated:
            self._store.system.put(tables.CLUSTER, OUTDATED, b"")
        else:
            self._store.system.delete(tables.CLUSTER, OUTDATED)

    def is_outdated(self) -> bool:
        """Return whether this member has lost entries that it acknowledged."""
        return self._store.system.get(tables.CLUSTER, OUTDATED) is not None

    def set_version(self, version: str) -> None:
        """Store the cluster version that the members agreed on."""
        self._store.system.put(tables.CLUSTER, VERSION, version.encode())
        self.version = version

    def set_downgrade(self, request: membership_pb2.DowngradeInfoSetRequest) -> None:
        """Start or end a downgrade."""
        if request.enabled:
            row = request.ver.encode()
            self._store.system.put(tables.CLUSTER, DOWNGRADE, row)
        else:
            self._store.system.delete(tables.CLUSTER, DOWNGRADE)

    def downgrade_target(self) -> str:
        """Return the downgrade target version, or "" if none is in progress."""
        row = self._store.system.get(tables.CLUSTER, DOWNGRADE)
        return "" if row is None else row.decode()

    def _merge_member(
        self, existing: membership_pb2.Member | None, proposed: membership_pb2.Member
    ) -> membership_pb2.Member:
        """Return the new member, or the existing one with updated peer URLs."""
        if existing is None:
            return proposed
        if proposed.raft_attributes.peer_urls:
            del existing.raft_attributes.peer_urls[:]
            existing.raft_attributes.peer_urls.extend(
                proposed.raft_attributes.peer_urls
            )
        return existing

    def _remove(self, member_id: int) -> None:
        packed = pack(">Q", member_id)
        row = self._store.system.get(tables.CLUSTER, MEMBER + packed)
        if row is not None:
            # ``set_conf_state`` deletes this row when the voter is no longer needed.
            self._store.system.put(tables.CLUSTER, LEAVING + packed, row)
        self._store.system.delete(tables.CLUSTER, MEMBER + packed)
        self._store.system.put(tables.CLUSTER, REMOVED + packed, b"")

    def _save(self, member: membership_pb2.Member) -> None:
        key = MEMBER + pack(">Q", member.ID)
        self._store.system.put(tables.CLUSTER, key, member.SerializeToString())
