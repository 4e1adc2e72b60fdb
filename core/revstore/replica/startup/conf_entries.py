"""Writes membership entries straight to the log, before consensus starts."""

from __future__ import annotations

from collections.abc import Sequence

from revstore.common import logs
from revstore.interfaces.consensus import ConfChange, ConfChangeSingle, ConfChangeType
from revstore.interfaces.wal import Wal
from revstore.proto import membership_pb2
from revstore.state.apply.cluster import (
    Cluster,
    decode_conf_change,
    encode_conf_change,
    member_context,
)
from revstore.state.mvcc.store import Store
from revstore.types import ConfState, Entry, EntryType, HardState

LOG = logs.get(__name__)

READ_BYTES = 4 << 20


def add_voter(member: membership_pb2.Member) -> ConfChange:
    """Return the change that adds a voter."""
    step = ConfChangeSingle(ConfChangeType.ADD_NODE, member.ID)
    return ConfChange((step,), context=member_context(member))


def append_changes(
    wal: Wal, changes: Sequence[ConfChange], term: int, vote: int
) -> HardState:
    """Append committed entries and sync, so they are not re-added after a crash."""
    entries: list[Entry] = []
    for index, change in enumerate(changes, start=wal.last_index() + 1):
        kind, data = encode_conf_change(change)
        entries.append(Entry(term, index, data, kind))
    hard_state = HardState(term, vote, wal.last_index() + len(entries))
    wal.append(hard_state, entries)
    wal.sync()
    return hard_state


def force_new_cluster(
    wal: Wal, store: Store, local_id: int, peer_urls: Sequence[str]
) -> HardState:
    """Remove all other members, for disaster recovery (``--force-new-cluster``).

    Unlike etcd, this keeps entries that are not known to be committed, since they may
    have been acknowledged. If they were not, keeping them is as safe as dropping them.
    """
    state = wal.recovery().hard_state
    is_voter, joint = _latest_membership(wal, store)
    changes = [ConfChange(())] if joint else []
    if not is_voter.get(local_id):
        urls = membership_pb2.RaftAttributes(peer_urls=sorted(peer_urls))
        member = membership_pb2.Member(ID=local_id, raft_attributes=urls)
        changes.append(add_voter(member))
    peers = sorted(is_voter.keys() - {local_id})
    removals = [ConfChangeSingle(ConfChangeType.REMOVE_NODE, peer) for peer in peers]
    changes += [ConfChange((removal,)) for removal in removals]
    LOG.warn(
        "creating a new single-member cluster",
        removed=len(peers),
        in_doubt_entries=wal.last_index() - max(state.commit, store.applied_index),
    )
    return append_changes(wal, changes, state.term, state.vote)


def _latest_membership(wal: Wal, store: Store) -> tuple[dict[int, bool], bool]:
    """Replay unapplied changes; return ({member: is a voter}, in joint consensus)."""
    conf = Cluster(store).conf_state() or ConfState()
    is_voter = dict.fromkeys(conf.learners + conf.learners_next, False)
    is_voter |= dict.fromkeys(conf.voters + conf.voters_outgoing, True)
    joint = bool(conf.voters_outgoing)
    index = max(store.applied_index + 1, wal.first_index())
    while index <= wal.last_index():
        for entry in wal.read(index, wal.last_index() + 1, READ_BYTES):
            index = entry.index + 1
            if entry.type is EntryType.NORMAL:
                continue
            steps = decode_conf_change(entry).changes
            joint = len(steps) > 1
            for step in steps:
                if step.type is ConfChangeType.REMOVE_NODE:
                    is_voter.pop(step.node_id, None)
                elif step.type is not ConfChangeType.UPDATE_NODE:
                    is_voter[step.node_id] = step.type is ConfChangeType.ADD_NODE
    return is_voter, joint
