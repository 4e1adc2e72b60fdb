"""Member settings.

A server fills them from its flags (``revstore_member.server.member_settings``). Most are also
keywords of ``revstore.open``, which ``revstore_library.embedded.options`` lists for type checkers.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from pathlib import Path
from typing import Annotated, Any

import msgspec

from revstore.interfaces.listener import DEFAULT_PEER_URL as DEFAULT_PEER_URL
from revstore.interfaces.listener import DEFAULT_TOKEN as DEFAULT_TOKEN
from revstore.interfaces.listener import Deployment
from revstore_member.state.mvcc.options import StoreOptions

DEFAULT_CLIENT_URL = "http://localhost:2379"

FLUSH_INTERVAL_S = StoreOptions().flush_interval_s

Count = Annotated[int, msgspec.Meta(ge=0)]
Positive = Annotated[int, msgspec.Meta(ge=1)]
Seconds = Annotated[float, msgspec.Meta(ge=0)]
Interval = Annotated[float, msgspec.Meta(gt=0)]


class PluginChoice(msgspec.Struct, frozen=True):
    """A plugin name and its options."""

    name: str
    options: Mapping[str, Any] = {}


class MemberSettings(msgspec.Struct, frozen=True, kw_only=True):
    """A member's settings. Sizes are in bytes and times in seconds."""

    data_dir: Path
    wal_dir: Path | None = None
    """Defaults to a subdirectory of ``data_dir``."""
    name: str = "default"
    backend: PluginChoice = PluginChoice("lmdb")
    convert_backend: bool = False
    """Convert a directory that has another backend or other layers, instead of refusing it."""
    old_backend_options: Mapping[str, Any] = {}
    """The options for reading that other backend."""
    old_layer_options: Mapping[str, Mapping[str, Any]] = {}
    """By name, the options of the layers that the conversion removes."""
    wal: PluginChoice = PluginChoice("segment")
    consensus: PluginChoice = PluginChoice("solo")
    policies: tuple[PluginChoice, ...] = ()
    authenticator: PluginChoice | None = None
    layers: tuple[PluginChoice, ...] = ()
    peer_urls: tuple[str, ...] = (DEFAULT_PEER_URL,)
    client_urls: tuple[str, ...] = (DEFAULT_CLIENT_URL,)
    """URLs advertised to clients in the member list."""
    initial_cluster: Mapping[str, tuple[str, ...]] = {}
    """Peer URLs of the initial members by name; empty for a single member."""
    initial_cluster_state: str = "new"
    """``existing`` if this member was added to a running cluster."""
    force_new_cluster: bool = False
    """Remove all other members at startup, keeping the data."""
    cluster_token: str = DEFAULT_TOKEN
    max_txn_ops: Positive = 128
    max_request_bytes: Positive = 1_572_864
    quota_bytes: int = 2 * 1024**3
    """Backend size limit; 0 or less disables it."""
    strict_reconfig_check: bool = True
    health_interval_s: float = 0.0
    """How long a member must have been connected to count in that check."""
    max_learners: Count = 1
    heartbeat_s: Interval = 0.1
    election_timeout_s: Interval = 1.0
    snapshot_count: Positive = 10_000
    """Number of applied entries between snapshot markers in the log."""
    snapshot_bytes: Positive = 32 << 20
    """Bytes of entry data between snapshot markers; bounds replay time on restart."""
    catchup_entries: Count = 5_000
    """Number of entries kept before a snapshot marker for lagging peers; see ``catch_up``."""
    compaction_batch_limit: Positive = 250
    compaction_sleep_s: Seconds = 0.0
    compaction_hashes: bool = False
    """Keep each compaction's hash, even if no check needs it; that reads all rows."""
    flush_events: Count = 0
    flush_interval_s: Seconds = FLUSH_INTERVAL_S
    """See ``StoreOptions`` for this and ``flush_events``."""
    progress_notify_s: Interval = 600.0
    auto_compaction_mode: str = "periodic"
    auto_compaction_retention: Seconds = 0.0
    """In seconds, or in revisions in "revision" mode; 0 disables auto-compaction."""
    shrink_after_s: Seconds = 60.0
    """Shrink files that have been mostly free for this long; 0 disables it."""
    when_full: str = "refuse"
    """``compact`` discards the oldest history instead of refusing writes."""
    initial_corrupt_check: bool = False
    """Compare hashes with the peers before serving requests."""
    corrupt_check_s: Seconds = 0.0
    """Interval between the leader's corruption checks; 0 disables them."""
    compact_hash_check_s: Seconds = 0.0
    """Interval between the leader's compaction hash checks; 0 disables them."""
    digest_check_s: Seconds = 10.0
    """Interval between comparisons with the other members; 0 disables them."""
    scrub_interval_s: Seconds = 30.0
    """Pause between scrubs of the stored data; 0 disables them."""
    scrub_rate_bytes: Positive = 8 << 20
    """Limit on the bytes that a scrub reads per second."""
    slow_apply_s: Seconds = inf
    """Entries that take longer than this to apply are logged."""
    slow_request_s: Seconds = inf
    """Requests that take longer than this are logged."""
    lease_checkpoints: bool = False
    """Preserve the remaining TTL of long leases across leader changes."""
    bcrypt_cost: int = 10
    auth_token: str = "simple"
    auth_token_ttl_s: Positive = 300
    certificate_users: bool = False
    """Take the user name from the client certificate if there is no token."""
    listener_flags: Mapping[str, Any] = {}
    """The values of the flags that listener plugins add, by flag name."""
    deployment: Deployment | None = None
    """Set where the token and the roster are rewritten, as a founder's are."""

    def own_deployment(self) -> Deployment:
        """Return the deployment that the flags describe."""
        if self.deployment is not None:
            return self.deployment
        peer_urls = set(self.peer_urls).union(*self.initial_cluster.values())
        return Deployment(
            self.cluster_token, tuple(sorted(peer_urls)), self.client_urls
        )

    @property
    def request_timeout_s(self) -> float:
        """The proposal timeout: 5 s plus two election timeouts, as in etcd."""
        return 5.0 + 2 * self.election_timeout_s
