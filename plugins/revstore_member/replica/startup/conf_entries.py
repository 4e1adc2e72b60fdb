"""Writes membership entries straight to the log, before consensus starts."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from types import SimpleNamespace
from typing import cast

from msgspec.structs import replace

from revstore.common import logs
from revstore.errors import ConfigError
from revstore.interfaces.backend import Pair
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    encode_conf_change,
)
from revstore.interfaces.recoveries import ForcedRecovery, Recoveries, log_end
from revstore.interfaces.wal import Wal
from revstore.proto import membership_pb2
from revstore.types import ConfState, Entry, EntryType, HardState
from revstore_member.replica.damage.scrubber import verify_rows
from revstore_member.state.apply.cluster import (
    ClusterState,
    decode_conf_change,
    member_context,
    promotion_context,
)
from revstore_member.state.apply.entries import RequestEncoder
from revstore_member.state.apply.recoveries import add_forced_recoveries, make_request
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)

READ_BYTES = 4 << 20


def add_voter(member: membership_pb2.Member) -> ConfChange:
    """Return the change that adds a voter."""
    step = ConfChangeSingle(ConfChangeType.ADD_NODE, member.ID)
    return ConfChange((step,), context=member_context(member))


def append_changes(
    wal: Wal, changes: Sequence[ConfChange | bytes], term: int, vote: int
) -> HardState:
    """Append committed entries and sync, so they are not re-added after a crash.

    Bytes are the data of a normal entry.
    """
    entries: list[Entry] = []
    for index, change in enumerate(changes, start=wal.last_index() + 1):
        if isinstance(change, bytes):
            entries.append(Entry(term, index, change))
        else:
            kind, data = encode_conf_change(change)
            entries.append(Entry(term, index, data, kind))
    hard_state = HardState(term, vote, wal.last_index() + len(entries))
    wal.append(hard_state, entries)
    wal.sync()
    return hard_state


def force_new_cluster(
    wal: Wal, store: Store, peer_urls: Sequence[str], forced: ForcedRecovery
) -> HardState:
    """Remove all members but the survivor, and record that (``--force-new-cluster``).

    Unlike etcd, this keeps entries that are not known to be committed, since they may
    have been acknowledged. If they were not, keeping them is as safe as dropping them.

    Raises:
        ConfigError: the changes would be rejected when applied; nothing was written.
        CorruptionError: a row is damaged; nothing was written.
    """
    state = wal.recovery().hard_state
    local_id = forced.survivor
    draft = ClusterState(draft_store(store.system.scan(tables.CLUSTER)))
    changes = [ConfChange(())] if _replay(wal, store.applied_index, draft) else []
    if draft.is_removed(local_id):
        raise ConfigError(
            f"member {local_id:x} was removed from its cluster, so --force-new-cluster "
            "cannot revive it, and nothing was changed; use another member, or start a "
            "cluster from its data with 'revstore check DATA_DIR --salvage NEW_DIR'"
        )
    local = draft.member(local_id)
    if local is None:
        urls = membership_pb2.RaftAttributes(peer_urls=sorted(peer_urls))
        local = membership_pb2.Member(ID=local_id, raft_attributes=urls)
        changes.append(add_voter(local))
    elif local.raft_attributes.is_learner:
        step = ConfChangeSingle(ConfChangeType.ADD_NODE, local_id)
        changes.append(ConfChange((step,), context=promotion_context(local_id)))
    peers = [member.ID for member in draft.members() if local_id != member.ID]
    removals = [ConfChangeSingle(ConfChangeType.REMOVE_NODE, peer) for peer in peers]
    changes += [ConfChange((removal,)) for removal in removals]
    for change in changes:
        if (error := draft.check_change(change)) is not None:
            raise ConfigError(
                f"--force-new-cluster cannot make this member the only one ({error}); "
                "nothing was changed"
            )
        draft.apply_change(change)
    if changes:
        verify_rows(store.backend)
    LOG.warn(
        "creating a new single-member cluster",
        removed=len(peers),
        in_doubt_entries=wal.last_index() - max(state.commit, store.applied_index),
    )
    if not (peers or forced.is_chosen):  # A leftover flag on a member that is alone.
        return append_changes(wal, changes, state.term, state.vote)
    forced = replace(forced, removed=frozenset(peers), log_end=log_end(wal))
    entry = _record_entry(forced)
    state = append_changes(wal, [*changes, entry], state.term, state.vote)
    record_forced_recovery(store, forced)
    return state


def record_forced_recovery(store: Store, forced: ForcedRecovery) -> None:
    """Put a forced recovery into the survivor's own record. Raises: StorageError.

    Its former peers and its archive need that before it has replayed its log.
    """
    add_forced_recoveries(store, Recoveries(forced=(forced,)))
    store.flushes.flush(sync=True)


def _record_entry(forced: ForcedRecovery) -> bytes:
    request = make_request(Recoveries(forced=(forced,)))
    encoder = RequestEncoder(forced.survivor ^ int(forced.unix_time * 1e6))
    return encoder.encode(Tag.LEASE_CHECKPOINT, request.SerializeToString())


def logged_removals(wal: Wal, store: Store) -> set[int]:
    """Return the members that are removed once the whole log has been applied."""
    draft = ClusterState(draft_store(store.system.scan(tables.CLUSTER)))
    _replay(wal, store.applied_index, draft)
    return set(draft.removed())


def draft_store(rows: Iterable[Pair]) -> Store:
    """Return a stand-in with one system keyspace, which can be changed without effect."""
    return cast("Store", SimpleNamespace(system=_DraftTables(rows)))


class _DraftTables:
    def __init__(self, rows: Iterable[Pair]) -> None:
        self._rows = dict(rows)

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        return self._rows.get(key)

    def scan(self, keyspace: str, lo: bytes, hi: bytes) -> list[Pair]:
        return sorted(pair for pair in self._rows.items() if lo <= pair[0] < hi)

    def put(self, keyspace: str, key: bytes, value: bytes) -> None:
        self._rows[key] = value

    def delete(self, keyspace: str, key: bytes) -> None:
        self._rows.pop(key, None)


def _replay(wal: Wal, applied_index: int, draft: ClusterState) -> bool:
    """Apply the unapplied changes; return True if they end in joint consensus."""
    joint = bool((draft.conf_state() or ConfState()).voters_outgoing)
    index = max(applied_index + 1, wal.first_index())
    while index <= wal.last_index():
        for entry in wal.read(index, wal.last_index() + 1, READ_BYTES):
            index = entry.index + 1
            if entry.type is EntryType.NORMAL:
                continue
            change = decode_conf_change(entry)
            if draft.check_change(change) is None:
                draft.apply_change(change)
                joint = len(change.changes) > 1
    return joint
