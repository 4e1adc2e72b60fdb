"""Refuses to start a member on data that is incomplete, or that is not its own.

Invariants:

1. The log must extend to the backend's applied index; otherwise, acknowledged entries
   have been lost.
2. The log must contain every entry after that index; otherwise, it cannot be replayed.
3. A member refuses to start with another member's data, or with data that is known to
   be missing entries it acknowledged.

If a check fails, the data is left untouched and the error explains what to do.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from revstore.common import logs
from revstore.common.damage import damaged
from revstore.errors import ConfigError, CorruptionError, LockedError, OutdatedError
from revstore.interfaces.backend import Backend
from revstore.interfaces.wal import Wal
from revstore.proto import rpc_pb2
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.log_ids import has_published, is_rebuilding
from revstore_member.replica.external import cache
from revstore_member.replica.mode import Mode
from revstore_member.replica.settings import DEFAULT_PEER_URL, MemberSettings
from revstore_member.replica.startup.start import Members
from revstore_member.replica.storage.snapshot_inbox import Inbox
from revstore_member.state import migrations
from revstore_member.state.apply import entries
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.rows.meta_row import STATE_KEY, decode_state
from revstore_member.state.mvcc.store import Store

if TYPE_CHECKING:
    from revstore.interfaces.layer import Layer

LOG = logs.get(__name__)


class MemberStorage(msgspec.Struct, frozen=True):
    """Storage locations for a member's data."""

    backend: Path
    wal: Path
    inbox: Inbox
    notes: Files | None = None
    has_log: bool = False
    """If True, a missing log is an error instead of the sign of a new member."""
    is_new: bool = False
    """True if the directories were empty, so any data comes from somewhere else."""
    layers: Layer | None = None


def in_use_error(kind: str, name: str) -> ConfigError:
    """Return the error for a plugin that should have opened an empty store."""
    return ConfigError(
        f"the options of {kind} {name!r} point to a store that already has data, which "
        "was not changed; give the new member a store of its own, or another "
        f"--{kind}"
    )


@contextmanager
def explaining_lock(storage: MemberStorage, kind: str, name: str) -> Iterator[None]:
    """A new member's directory is its own, so a lock belongs to a store elsewhere."""
    try:
        yield
    except LockedError as exc:
        if storage.is_new:
            raise in_use_error(kind, name) from exc
        raise


def is_used_backend(backend: Backend) -> bool:
    """Return True if a backend that should be empty has applied entries."""
    try:
        return read_applied_index(backend) > 0
    except CorruptionError:  # It may have other layers.
        return True


def is_used_log(wal: Wal, metadata: bytes, founding_entries: int) -> bool:
    """Return True if a new member's log holds more than a failed first start leaves."""
    try:
        owner = entries.decode_metadata(wal.recovery().metadata)
    except CorruptionError:  # Another program has created it.
        return True
    is_own = owner == entries.decode_metadata(metadata)
    return not is_own or wal.last_index() > founding_entries


def check_log_range(
    storage: MemberStorage, applied: int, first: int, last: int
) -> None:
    """Check invariants 1 and 2. Raises: CorruptionError."""
    if applied > last:
        raise damaged(
            storage.wal,
            f"ends at entry {last}, but the backend has applied entry {applied}: the log "
            "is incomplete",
        )
    if first > applied + 1:
        raise damaged(
            storage.backend,
            f"needs log entry {applied + 1}, but the write-ahead log begins at {first}: "
            "the backend is incomplete",
        )


def read_applied_index(backend: Backend) -> int:
    """Return the applied index of a backend in any data format, without changing it."""
    with backend.snapshot() as snapshot:
        row = snapshot.get(tables.META, STATE_KEY)
    return 0 if row is None else decode_state(row).applied_index


def check_start(
    settings: MemberSettings,
    mode: Mode,
    backend: Backend,
    wal: Wal,
    initial: Members,
    external: cache.ExternalStart | None,
    store_with: Callable[[str], Store],
) -> None:
    """Refuse data that does not fit the settings. Nothing is changed.

    ``store_with`` returns the store, or a stand-in that has a system keyspace.
    """
    applied = read_applied_index(backend)
    if external is None:
        cluster = ClusterState(store_with(tables.CLUSTER))
        _check_member(settings, wal, cluster, applied, initial)
    else:
        has_kept_data = bool(applied) and backend.capabilities.persistent
        cache.check(settings, wal, has_kept_data, external)
    if size := migrations.size_that_outgrew(backend, settings.quota_bytes):
        _check_quota(settings, mode, size, Alarms(store_with(tables.ALARM)))


def _check_quota(
    settings: MemberSettings, mode: Mode, size: int, alarms: Alarms
) -> None:
    """Keep the upgrade of one member from making its whole cluster read-only."""
    problem = (
        f"the data in {settings.data_dir} takes {size:,} bytes, which exceeds the quota "
        f"of {settings.quota_bytes:,}; earlier releases counted too little of it"
    )
    if not mode.raises_space_alarm:
        LOG.warn(f"{problem}. To write again, raise quota_bytes, or compact the store")
    elif not alarms.members(rpc_pb2.NOSPACE):  # Else it must start, to be compacted.
        raise ConfigError(
            f"{problem}. Raise --quota-backend-bytes well above that size, or this "
            "member's next write would make the whole cluster read-only"
        )


def _check_member(
    settings: MemberSettings,
    wal: Wal,
    cluster: ClusterState,
    applied: int,
    initial: Members,
) -> None:
    """Check invariant 3. Raises: ConfigError, OutdatedError."""
    metadata = wal.recovery().metadata
    cache.check_not_cache(settings, metadata)
    local_id, _ = entries.decode_metadata(metadata)
    if not local_id:
        raise ConfigError(
            f"data directory {settings.data_dir} was only partly created; "
            "remove it and start again"
        )
    log_id = entries.decode_log_id(metadata)
    is_partial = is_rebuilding(cluster, local_id, log_id)
    if settings.force_new_cluster:
        if is_partial and not has_published(wal, applied, log_id):
            raise ConfigError(
                f"the member in {settings.data_dir} has not finished its repair, so "
                "its data is incomplete; use --force-new-cluster on another member"
            )
    elif cluster.is_outdated():
        raise OutdatedError(f"data directory {settings.data_dir} is outdated")
    # Neither the flags nor a partly rebuilt member list need have this member's ID.
    if not is_partial:
        _check_owner(settings, local_id, initial, cluster)


def _check_owner(
    settings: MemberSettings, local_id: int, initial: Members, cluster: ClusterState
) -> None:
    """Check that the data is this member's. Raises: ConfigError."""
    urls = set(settings.peer_urls)
    if urls == {DEFAULT_PEER_URL} and len(settings.initial_cluster) < 2:
        return  # Without the flags, the default URL says nothing about this member.
    # As in etcd, --initial-cluster is ignored once a membership is stored. Until then,
    # it has the real IDs only if the member was created with this list and token.
    has_real_ids = any(local_id == member.ID for member in initial)
    for member in cluster.members() or (initial if has_real_ids else ()):
        if local_id != member.ID and urls.intersection(
            member.raft_attributes.peer_urls
        ):
            raise ConfigError(
                f"data directory {settings.data_dir} belongs to member {local_id:x}, "
                f"but {', '.join(sorted(urls))} belongs to member {member.ID:x}; "
                "start each member with its own directory"
            )
