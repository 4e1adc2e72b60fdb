"""The data directory of a member whose log is external.

The directory is a cache: its backend holds the state up to some entry, and its local
log holds no entries. It belongs to a store rather than to a member, because the member
ID is derived again at every startup.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import msgspec

from revstore.errors import ConfigError
from revstore.interfaces.backend import Snapshot as Reader
from revstore.interfaces.consensus import ConsensusStart
from revstore.interfaces.external_log import LogAccess, LogSnapshot
from revstore.interfaces.wal import Wal
from revstore.types import ConfState, HardState
from revstore_member.replica.cluster import ids
from revstore_member.replica.settings import MemberSettings
from revstore_member.state.apply import entries
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc.store import Store
from revstore_member.state.snapshot.format import encode_header
from revstore_member.state.snapshot.writer import describe, write_snapshot

CACHE_MEMBER_ID = (1 << 64) - 1
"""Takes the place of the member ID in the local log's metadata."""


class ExternalStart(msgspec.Struct, frozen=True):
    """The external log, as a starting member found it."""

    access: LogAccess
    cluster_id: int
    """0 if the store does not exist."""


def check(
    settings: MemberSettings,
    wal: Wal,
    has_kept_data: bool,
    external: ExternalStart,
) -> None:
    """Raise ConfigError unless the directory is a cache of this store.

    ``has_kept_data`` is True if the backend is persistent, and has applied entries.
    """
    path, consensus = settings.data_dir, settings.consensus.name
    metadata = wal.recovery().metadata
    _, cluster_id = entries.decode_metadata(metadata)
    if not is_cache(metadata):
        raise ConfigError(
            f"data directory {path} has a log of its own, which consensus "
            f"{consensus!r} cannot use; choose a new directory, or move the data with "
            "'snapshot save' and 'revstore restore'"
        )
    if external.cluster_id not in (0, cluster_id):
        raise ConfigError(
            f"data directory {path} is a copy of cluster {cluster_id:x}, but the "
            f"{consensus} options name cluster {external.cluster_id:x}; check them, or "
            "start with an empty directory"
        )
    if not external.cluster_id and settings.force_new_cluster:
        if not has_kept_data:
            raise ConfigError(
                f"--force-new-cluster creates the store from data directory {path}, "
                "but its backend has no data; use another member's directory"
            )
    elif not external.cluster_id:
        raise ConfigError(
            f"data directory {path} is a copy of cluster {cluster_id:x}, but the "
            f"{consensus} options name a store that does not exist; check them. If the "
            "store was lost, --force-new-cluster creates it from this directory"
        )


def recover(
    settings: MemberSettings,
    wal: Wal,
    store: Store,
    random: Random,
    external: ExternalStart,
) -> tuple[ConsensusStart, int]:
    """Return the consensus state and the cluster ID, after ``check``."""
    _, cluster_id = entries.decode_metadata(wal.recovery().metadata)
    election_ticks = round(settings.election_timeout_s / settings.heartbeat_s)
    start = ConsensusStart(
        id=member_id(settings, cluster_id),
        hard_state=HardState(store.applied_term, 0, store.applied_index),
        conf_state=ClusterState(store).conf_state() or ConfState(),
        applied=store.applied_index,
        log=wal,
        random=random,
        election_ticks=max(2, election_ticks),
        external_log=external.access,
    )
    return start, cluster_id


def member_id(settings: MemberSettings, cluster_id: int) -> int:
    """Return the member's ID, which stays the same if its directory is wiped."""
    return ids.member_id(settings.peer_urls, f"{cluster_id:x}/{settings.name}")


def is_cache(metadata: bytes) -> bool:
    """Return whether a local log's metadata marks its directory as a cache."""
    return entries.decode_metadata(metadata)[0] == CACHE_MEMBER_ID


def check_not_cache(settings: MemberSettings, metadata: bytes) -> None:
    """Raise ConfigError for a cache, which would fork its store if run on its own."""
    if is_cache(metadata):
        raise ConfigError(
            f"data directory {settings.data_dir} is a cache of an external log, which "
            f"consensus {settings.consensus.name!r} cannot use; start it with the "
            "--consensus that created it"
        )


def log_snapshot(reader: Reader, cluster_id: int) -> LogSnapshot:
    """Return a read view as a snapshot whose first chunk is its header.

    Raises: StorageError, also while the chunks are read.
    """
    header = describe(reader, cluster_id, 0)

    def chunks() -> Iterator[bytes]:
        yield encode_header(header)
        yield from write_snapshot(reader, header)

    return LogSnapshot(header.index, header.term, chunks())
