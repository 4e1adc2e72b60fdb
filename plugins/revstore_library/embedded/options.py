"""The keyword arguments of ``open``, for type checkers. A test keeps them complete."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from revstore.common.paths import AnyPath
from revstore.plugin.manager import PluginManager

PluginNames = str | Sequence[str] | Mapping[str, Mapping[str, Any]]
"""A plugin's name, several names, or each plugin's options by its name."""


class _MemberOptions(TypedDict, total=False):
    """See ``MemberSettings``."""

    wal_dir: AnyPath | None
    name: str
    convert_backend: bool
    old_backend_options: Mapping[str, Any]
    old_layer_options: Mapping[str, Mapping[str, Any]]
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    initial_cluster: Mapping[str, tuple[str, ...]]
    initial_cluster_state: str
    force_new_cluster: bool
    cluster_token: str
    max_txn_ops: int
    max_request_bytes: int
    quota_bytes: int
    strict_reconfig_check: bool
    health_interval_s: float
    max_learners: int
    heartbeat_s: float
    election_timeout_s: float
    snapshot_count: int
    snapshot_bytes: int
    catchup_entries: int
    compaction_batch_limit: int
    compaction_sleep_s: float
    compaction_hashes: bool
    flush_events: int
    flush_interval_s: float
    progress_notify_s: float
    auto_compaction_mode: str
    auto_compaction_retention: str | float
    shrink_after_s: float
    when_full: str
    initial_corrupt_check: bool
    corrupt_check_s: float
    compact_hash_check_s: float
    digest_check_s: float
    scrub_interval_s: float
    scrub_rate_bytes: int
    slow_apply_s: float
    slow_request_s: float
    lease_checkpoints: bool
    bcrypt_cost: int
    auth_token: str
    auth_token_ttl_s: int


class _ArchiveOptions(TypedDict, total=False):
    """The flags of the shipped listener. Pass another plugin's in a ``dict[str, Any]``."""

    archive: str | None
    archive_key_file: AnyPath | None
    archive_allow_plaintext: bool | None
    archive_retention: str | float | None
    archive_interval: str | float | None
    archive_base_interval: str | float | None
    archive_check_interval: str | float | None
    archive_close_timeout: str | float | None


class OpenSettings(_MemberOptions, _ArchiveOptions, total=False):
    """The keywords that the plain form of ``open_store`` does not spell out."""

    call_timeout_s: float | None
    policy: PluginNames | None
    layer: PluginNames | None


class OpenOptions(OpenSettings, total=False):
    """See ``open_store``."""

    profile: str | None
    config: AnyPath | None
    backend: str | None
    backend_options: Mapping[str, Any] | None
    wal: str | None
    wal_options: Mapping[str, Any] | None
    consensus: str | None
    plugins: PluginManager | None
    timeout_s: float | None
