"""Derives a member's settings from the configuration, also for an embedded store."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from revstore.errors import PluginError
from revstore.plugin.kinds import Kind
from revstore.plugin.manager import PluginManager
from revstore_member.replica.cluster.link_ages import HEALTH_INTERVAL_S
from revstore_member.replica.settings import (
    FLUSH_INTERVAL_S,
    MemberSettings,
    PluginChoice,
)
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.flags import ServerConfig
from revstore_member.server.config.load import LoadedConfig

DEFAULT_QUOTA_BYTES = 2 * 1024**3


def has_feature(config: ServerConfig, name: str) -> bool:
    """Return whether a gate is enabled; like etcd's alpha gates, the default is off."""
    gates = config.feature_gates
    return gates.get(name, gates.get("AllAlpha", False))


def member_settings(loaded: LoadedConfig) -> MemberSettings:
    """Derive the member settings from the configuration."""
    config, plugins = loaded.config, PluginManager()
    return MemberSettings(
        data_dir=Path(config.data_dir),
        wal_dir=Path(config.wal_dir) if config.wal_dir else None,
        name=config.name,
        backend=plugin_choice(loaded, "backend", plugins),
        convert_backend=config.convert_backend,
        old_backend_options=loaded.old_backend_options,
        old_layer_options=loaded.old_layer_options,
        wal=plugin_choice(loaded, "wal", plugins),
        consensus=plugin_choice(loaded, "consensus", plugins),
        policies=optional_choices(loaded, "policy", plugins),
        authenticator=next(
            iter(optional_choices(loaded, "authenticator", plugins)), None
        ),
        layers=optional_choices(loaded, "layer", plugins),
        peer_urls=config.initial_advertise_peer_urls,
        client_urls=config.advertise_client_urls,
        initial_cluster=config.initial_cluster,
        initial_cluster_state=config.initial_cluster_state,
        force_new_cluster=config.force_new_cluster,
        cluster_token=config.initial_cluster_token,
        max_txn_ops=config.max_txn_ops,
        max_request_bytes=config.max_request_bytes,
        quota_bytes=config.quota_backend_bytes or DEFAULT_QUOTA_BYTES,
        strict_reconfig_check=config.strict_reconfig_check,
        health_interval_s=HEALTH_INTERVAL_S,
        max_learners=config.max_learners,
        heartbeat_s=config.heartbeat_interval / 1000,
        election_timeout_s=config.election_timeout / 1000,
        snapshot_count=config.snapshot_count,
        catchup_entries=config.snapshot_catchup_entries,
        compaction_batch_limit=config.compaction_batch_limit,
        compaction_sleep_s=config.compaction_sleep_interval,
        flush_events=config.backend_batch_limit,
        flush_interval_s=config.backend_batch_interval or FLUSH_INTERVAL_S,
        progress_notify_s=config.watch_progress_notify_interval,
        auto_compaction_mode=config.auto_compaction_mode,
        auto_compaction_retention=config.auto_compaction_retention,
        when_full=config.when_full,
        initial_corrupt_check=has_feature(config, "InitialCorruptCheck"),
        corrupt_check_s=config.corrupt_check_time,
        compact_hash_check_s=(
            config.compact_hash_check_time
            if has_feature(config, "CompactHashCheck")
            else 0.0
        ),
        digest_check_s=config.digest_check_time,
        shrink_after_s=config.shrink_after,
        scrub_interval_s=config.scrub_interval,
        scrub_rate_bytes=config.scrub_rate_bytes,
        slow_apply_s=config.warning_apply_duration,
        slow_request_s=config.warning_unary_request_duration,
        lease_checkpoints=has_feature(config, "LeaseCheckpoint"),
        bcrypt_cost=config.bcrypt_cost,
        auth_token=config.auth_token,
        auth_token_ttl_s=config.auth_token_ttl,
        certificate_users=config.client_cert_auth,
        listener_flags=loaded.listener_flags,
    )


def plugin_choice(
    loaded: LoadedConfig, kind: Kind, plugins: PluginManager
) -> PluginChoice:
    """Return the selected plugin of one kind, with its options and the flags they follow."""
    name, options = loaded.config.get(kind), loaded.plugin_options.get(kind, {})
    return _follow_flags(loaded, kind, name, dict(options), plugins)


def optional_choices(
    loaded: LoadedConfig, kind: Kind, plugins: PluginManager
) -> tuple[PluginChoice, ...]:
    """Like ``plugin_choice``, for the enabled plugins of an optional kind, in order."""
    return tuple(
        _follow_flags(loaded, kind, name, dict(options), plugins)
        for (its_kind, name), options in loaded.optional_options.items()
        if its_kind == kind
    )


def _follow_flags(
    loaded: LoadedConfig,
    kind: Kind,
    name: str,
    options: dict[str, Any],
    plugins: PluginManager,
) -> PluginChoice:
    try:
        flag_options = plugins.find(kind, name).followed_flags()
    except PluginError:
        # Opening the plugin reports this, unless the command does not need it.
        return PluginChoice(name, options)
    for flag, option in flag_options.items():
        setting = all_settings().get(flag)
        if setting is None:
            raise PluginError(f"{kind} {name!r} follows the unknown flag --{flag}")
        if (value := loaded.config.get(flag)) != setting.default:
            options[option] = value
    return PluginChoice(name, options)
