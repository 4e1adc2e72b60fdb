"""The server's settings, with their types, defaults and descriptions.

Flags, environment variables, file keys, help text and ``docs/reference/settings.md``
are all generated from ``ServerConfig`` and from the features' settings (``all_flags``).

Names match etcd's flags. Durations are in seconds,
except for ``heartbeat_interval`` and ``election_timeout`` (milliseconds, as in etcd).
Flags that have no effect in revstore are listed in ``unsupported``.
A flag reaches the replica only if ``revstore_member.server.member_settings`` passes it on.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from typing import Any

from revstore.common.suggest import close_matches
from revstore.plugin.listeners import listener_flags
from revstore_member.server.config.formats import Format
from revstore_member.server.config.setting import (
    CLIENTS,
    CLUSTER,
    LOGS,
    MEMBER,
    PLUGINS,
    RESTORE,
    SECURITY,
    STORE,
    Protection,
    Setting,
)

MAX_UINT32 = 4_294_967_295
BUMP_MAX = 2**62
"""Revisions have 63 bits, and the store needs room to go on."""
COMMAND_SWITCHES = ("debug", "version", "help")
COMMAND_FLAGS = ("config", "config-file", "set", *COMMAND_SWITCHES)
"""``serve`` flags that are not settings."""


@dataclass(frozen=True, kw_only=True, repr=False)
class ServerConfig:
    """A server's effective settings; see ``docs/reference/settings.md``."""

    backend: str = PLUGINS(
        "lmdb",
        "Backend plugin that stores the data. Unless this is set, an existing data "
        "directory keeps its own.",
        Format.PLUGIN,
    )
    convert_backend: bool = PLUGINS(
        False,
        "At startup, convert a data directory that has another backend, other layers or an older key.",
    )
    wal: str = PLUGINS("segment", "Write-ahead log plugin.", Format.PLUGIN)
    consensus: str = PLUGINS(
        "raft", "Consensus plugin; solo supports a single member only.", Format.PLUGIN
    )
    transport: str = PLUGINS("grpc", "Transport plugin for clients.", Format.PLUGIN)
    peer_transport: str = PLUGINS(
        "tcp", "Transport plugin for connections between members.", Format.PLUGIN
    )
    policy: tuple[str, ...] = PLUGINS(
        (),
        "Policy plugins, each of which may refuse a write.",
        Format.PLUGINS,
        protection=Protection.PLUGINS,
    )
    authenticator: str = PLUGINS(
        "",
        "Authenticator plugin, which checks the passwords that revstore does not store.",
        Format.PLUGIN,
    )
    authenticator_allow_root: bool = PLUGINS(
        False, "Let the authenticator name users who have the role root."
    )
    authenticator_timeout: float = PLUGINS(
        5.0, "Time limit for the authenticator to check one password.", low=0.001
    )
    layer: tuple[str, ...] = PLUGINS(
        (),
        "Layer plugins, which change values on their way to the backend and the log. "
        "An existing data directory keeps its own; none removes them.",
        Format.PLUGINS,
        protection=Protection.PLUGINS,
    )
    profile: str = PLUGINS(
        "",
        "Defaults for a workload; explicit settings override them.",
        choices=(
            "",
            "read-heavy",
            "large-data",
            "network-disk",
            "kubernetes",
            "embedded",
            "cache",
        ),
    )

    name: str = MEMBER("default", "Name of this member, as in initial-cluster.")
    data_dir: str = MEMBER.path("Data directory; empty means <name>.revstore.")
    wal_dir: str = MEMBER.path(
        "Write-ahead log directory; empty means inside data-dir."
    )
    unsafe_no_fsync: bool = MEMBER(
        False, "Disable fsync. For tests only: a power failure loses data."
    )
    force_new_cluster: bool = MEMBER(
        False, "Start a new single-member cluster with the existing data."
    )

    initial_cluster: Mapping[str, tuple[str, ...]] = CLUSTER(
        {}, "Initial members; defaults to this member alone.", Format.CLUSTER
    )
    initial_cluster_state: str = CLUSTER(
        "new",
        "Create a new cluster or join an existing one.",
        choices=("new", "existing"),
    )
    initial_cluster_token: str = CLUSTER(
        "etcd-cluster", "Token from which cluster and member IDs are derived."
    )
    listen_peer_urls: tuple[str, ...] = CLUSTER(
        ("http://localhost:2380",), "URLs to listen on for peers.", Format.BIND_URLS
    )
    initial_advertise_peer_urls: tuple[str, ...] = CLUSTER(
        ("http://localhost:2380",),
        "Peer URLs to advertise to the cluster.",
        Format.URLS,
    )
    heartbeat_interval: int = CLUSTER(
        100, "Heartbeat interval in milliseconds.", Format.MILLISECONDS, low=1
    )
    election_timeout: int = CLUSTER(
        1000,
        "Election timeout in milliseconds; at least 5 heartbeat intervals.",
        Format.MILLISECONDS,
        usual=(50, math.inf),
        low=1,
        high=50_000,
    )
    pre_vote: bool = CLUSTER(
        True, "Enable Raft pre-vote, which avoids needless elections."
    )
    snapshot_count: int = CLUSTER(
        10_000, "Number of applied entries between snapshots.", low=1, zero=True
    )
    snapshot_catchup_entries: int = CLUSTER(
        5000,
        "Log entries to keep for slow followers after a snapshot.",
        low=1,
        zero=True,
    )
    strict_reconfig_check: bool = CLUSTER(
        True, "Reject membership changes that would cause quorum loss."
    )
    max_learners: int = CLUSTER(1, "Maximum number of learners.", low=1, zero=True)

    restore_from: str = RESTORE(
        "",
        "Archive URL or snapshot file that a new store starts from; it is only read, "
        "and only while all members and the store's own archive are empty.",
    )
    restore_to_time: str = RESTORE(
        "", "Time to restore from that archive, such as '2026-12-24 09:30Z'."
    )
    restore_to_revision: int = RESTORE(
        0, "Revision to restore from that archive; 0 means the newest.", low=0
    )
    restore_timeline: str = RESTORE(
        "", "Timeline to restore from that archive; see 'revstore archive list'."
    )
    restore_key_file: str = RESTORE.path(
        "age identity file that decrypts that archive."
    )
    restore_bump_revision: int = RESTORE(
        0,
        "Add this to the revision of restore-from, and compact its history. With 0, the "
        "revision jumps to the Unix time in microseconds, and the history stays.",
        low=0,
        high=BUMP_MAX,
    )

    listen_client_urls: tuple[str, ...] = CLIENTS(
        ("http://localhost:2379",), "URLs to listen on for clients.", Format.BIND_URLS
    )
    listen_client_http_urls: tuple[str, ...] = CLIENTS(
        (), "URLs to listen on for HTTP clients only.", Format.BIND_URLS
    )
    listen_metrics_urls: tuple[str, ...] = CLIENTS(
        (), "Additional URLs for /metrics and /health.", Format.BIND_URLS
    )
    advertise_client_urls: tuple[str, ...] = CLIENTS(
        ("http://localhost:2379",),
        "Client URLs to advertise; defaults to listen-client-urls.",
        Format.URLS,
    )
    max_request_bytes: int = CLIENTS(
        1_572_864,
        "Maximum request size in bytes; at most 255 MiB.",
        Format.SIZE,
        low=1,
        usual=(1024, math.inf),
    )
    max_txn_ops: int = CLIENTS(
        128, "Maximum number of operations in a transaction branch.", low=1
    )
    max_concurrent_streams: int = CLIENTS(
        MAX_UINT32,
        "Maximum number of streams per connection.",
        low=1,
        zero=True,
        high=MAX_UINT32,
    )
    grpc_keepalive_min_time: float = CLIENTS(
        5.0, "Minimum interval between client pings.", low=0
    )
    grpc_keepalive_interval: float = CLIENTS(
        7200.0, "Interval between server pings; 0 disables them.", low=0
    )
    grpc_keepalive_timeout: float = CLIENTS(
        20.0, "Time to wait for a ping response before closing.", low=0
    )
    host_whitelist: tuple[str, ...] = CLIENTS(
        ("*",), "Accepted Host headers for requests without TLS."
    )
    cors: tuple[str, ...] = CLIENTS(
        (),
        "Origins of the web pages that may call the server, such as "
        "https://app.example; * admits every site.",
    )
    grpc_reflection: bool = CLIENTS(
        False, "Enable gRPC server reflection, for tools such as grpcurl."
    )
    watch_progress_notify_interval: float = CLIENTS(
        600.0, "Interval between watch progress notifications.", low=0.1, zero=True
    )

    quota_backend_bytes: int = STORE(
        0,
        "Backend quota in bytes; 0 means 2 GiB, negative disables it.",
        Format.SIZE,
        usual=(1024**2, math.inf),
    )
    backend_batch_limit: int = STORE(
        0, "Maximum changes per backend write; 0 lets the backend choose.", low=0
    )
    backend_batch_interval: float = STORE(
        0.0, "Maximum time between backend writes; 0 means 2 s.", low=0
    )
    auto_compaction_mode: str = STORE(
        "periodic",
        "Unit of auto-compaction-retention: time or revisions.",
        choices=("periodic", "revision"),
    )
    auto_compaction_retention: float = STORE(
        0.0,
        "History to keep: duration, hours or revisions; 0 disables it.",
        Format.RETENTION,
    )
    when_full: str = STORE(
        "refuse",
        "At the quota or a full disk: refuse writes, or discard the oldest history.",
        choices=("refuse", "compact"),
    )
    compaction_batch_limit: int = STORE(
        250, "Maximum revisions deleted per compaction step.", low=1, zero=True
    )
    compaction_sleep_interval: float = STORE(
        0.0,
        "Pause between compaction steps; requests go first even without one.",
        low=0,
        usual=(1e-5, math.inf),
    )
    shrink_after: float = STORE(
        60.0,
        "Shrink files that have been mostly free for this long; 0 disables it.",
        low=0,
    )
    scrub_interval: float = STORE(
        30.0, "Pause between scrubs of the stored data; 0 disables them.", low=0
    )
    scrub_rate_bytes: int = STORE(
        8 << 20, "Maximum bytes that a scrub reads per second.", Format.SIZE, low=1
    )
    self_repair: bool = STORE(
        True, "Set damaged data aside and rebuild it from the other members."
    )
    digest_check_time: float = STORE(
        10.0, "Interval between comparisons of members' data; 0 disables them.", low=0
    )
    corrupt_check_time: float = STORE(
        0.0, "Interval between corruption checks; 0 disables them.", low=0
    )
    compact_hash_check_time: float = STORE(
        60.0, "Interval between compaction hash checks.", low=1
    )
    feature_gates: Mapping[str, bool] = STORE(
        {}, "Feature gates to enable or disable.", Format.GATES
    )

    cert_file: str = SECURITY.path(
        "Server certificate for clients (PEM).", protection=Protection.KEY_PAIR
    )
    key_file: str = SECURITY.path(
        "Private key for cert-file (PEM).", protection=Protection.KEY_PAIR
    )
    trusted_ca_file: str = SECURITY.path(
        "CA bundle (PEM); every client then needs a certificate from it.",
        protection=Protection.RESTRICTION,
    )
    client_cert_auth: bool = SECURITY(
        False,
        "Require client certificates; the common name is the user.",
        protection=Protection.WHEN_ON,
    )
    client_cert_allowed_cn: tuple[str, ...] = SECURITY(
        (),
        "Allowed common names in client certificates.",
        Format.COMMON_NAMES,
        protection=Protection.RESTRICTION,
    )
    client_cert_allowed_hostname: tuple[str, ...] = SECURITY(
        (),
        "Allowed host names in client certificates.",
        Format.HOST_NAMES,
        protection=Protection.RESTRICTION,
    )
    client_crl_file: str = SECURITY.path(
        "Revocation list for client certificates (PEM or DER).",
        protection=Protection.RESTRICTION,
    )
    metrics_skip_client_san_verification: bool = SECURITY(
        False,
        "Do not check a client's address against its certificate on metrics URLs.",
        protection=Protection.WHEN_OFF,
    )
    auto_tls: bool = SECURITY(False, "Generate a self-signed certificate for clients.")
    peer_cert_file: str = SECURITY.path(
        "Certificate for peers (PEM).", protection=Protection.KEY_PAIR
    )
    peer_key_file: str = SECURITY.path(
        "Private key for peer-cert-file (PEM).", protection=Protection.KEY_PAIR
    )
    peer_client_cert_file: str = SECURITY.path(
        "Certificate for outgoing connections; defaults to peer-cert-file."
    )
    peer_client_key_file: str = SECURITY.path(
        "Private key for peer-client-cert-file (PEM)."
    )
    peer_trusted_ca_file: str = SECURITY.path(
        "CA bundle (PEM); every peer then needs a certificate from it.",
        protection=Protection.RESTRICTION,
    )
    peer_client_cert_auth: bool = SECURITY(
        False, "Require peer certificates.", protection=Protection.WHEN_ON
    )
    peer_cert_allowed_cn: tuple[str, ...] = SECURITY(
        (),
        "Allowed common names in peer certificates.",
        Format.COMMON_NAMES,
        protection=Protection.RESTRICTION,
    )
    peer_cert_allowed_hostname: tuple[str, ...] = SECURITY(
        (),
        "Allowed host names in peer certificates; conflicts with peer-cert-allowed-cn.",
        Format.HOST_NAMES,
        protection=Protection.RESTRICTION,
    )
    peer_skip_client_san_verification: bool = SECURITY(
        False,
        "Do not check a peer's address against its certificate.",
        protection=Protection.WHEN_OFF,
    )
    peer_crl_file: str = SECURITY.path(
        "Revocation list for peer certificates (PEM or DER).",
        protection=Protection.RESTRICTION,
    )
    peer_auto_tls: bool = SECURITY(
        False,
        "Generate a self-signed certificate for peers; encrypts without "
        "authentication.",
    )
    self_signed_cert_validity: int = SECURITY(
        1,
        "Validity period of self-signed certificates in years.",
        Format.YEARS,
        low=1,
        zero=True,
        usual=(1, 100),
    )
    cipher_suites: tuple[str, ...] = SECURITY(
        (),
        "TLS 1.2 cipher suites, named as in etcd; empty means the defaults.",
        protection=Protection.RESTRICTION,
    )
    tls_min_version: str = SECURITY(
        "TLS1.2",
        "Minimum TLS version.",
        choices=("TLS1.2", "TLS1.3", ""),
        protection=Protection.RESTRICTION,
    )
    tls_max_version: str = SECURITY(
        "", "Maximum TLS version; empty means any.", choices=("", "TLS1.2", "TLS1.3")
    )
    auth_token: str = SECURITY(
        "simple", "Token type: simple, or jwt,sign-method=...,pub-key=...", Format.TOKEN
    )
    auth_token_ttl: int = SECURITY(
        300,
        "Lifetime of simple tokens in seconds.",
        Format.SECONDS,
        low=1,
        zero=True,
        usual=(10, math.inf),
    )
    bcrypt_cost: int = SECURITY(
        10, "bcrypt cost for password hashing.", low=4, zero=True, high=31
    )

    log_level: str = LOGS(
        "info",
        "Minimum log level.",
        choices=("debug", "info", "warn", "error", "panic", "fatal"),
        aliases={"": "info", "warning": "warn", "dpanic": "panic"},
    )
    log_format: str = LOGS(
        "json", "Log format.", choices=("json", "console"), aliases={"": "json"}
    )
    log_outputs: tuple[str, ...] = LOGS(
        ("default",),
        "Log outputs: stderr, stdout, systemd/journal or files; default means stderr.",
    )
    enable_log_rotation: bool = LOGS(
        False, "Enable rotation of the log file in log-outputs."
    )
    log_rotation_config_json: str = LOGS(
        '{"maxsize":100,"maxage":0,"maxbackups":0,"localtime":false,"compress":false}',
        "Log rotation: maxsize (MiB), maxage (days), maxbackups, localtime, compress.",
    )
    warning_apply_duration: float = LOGS(
        0.1, "Warn if applying a request takes longer than this.", low=0
    )
    warning_unary_request_duration: float = LOGS(
        0.3, "Warn if a request takes longer than this.", low=0, zero=True
    )

    feature_flags: Mapping[str, Any] = field(default_factory=dict)
    """The values of the features' settings by flag name; see ``get``."""

    @classmethod
    def from_flags(cls, values: Mapping[str, Any]) -> ServerConfig:
        own, others = {}, {}
        for flag, value in values.items():
            if flag in OWN_SETTINGS:
                own[flag.replace("-", "_")] = value
            else:
                others[flag] = value
        return cls(**own, feature_flags=others)

    def get(self, flag: str) -> Any:
        """Look up a value by its flag name."""
        if flag in OWN_SETTINGS:
            return getattr(self, flag.replace("-", "_"))
        return self.feature_flags[flag]

    def flags(self) -> dict[str, Any]:
        """Return all values by flag name."""
        return {flag: self.get(flag) for flag in (*OWN_SETTINGS, *self.feature_flags)}


OWN_SETTINGS: Mapping[str, Setting] = {
    config_field.name.replace("_", "-"): config_field.metadata["setting"]
    for config_field in fields(ServerConfig)
    if config_field.metadata
}
"""The settings that belong to no feature, by flag name."""


def suggest_flag(name: str, settings: Iterable[str], prefix: str = "") -> str:
    """Return "; did you mean ...?" with up to two similar flags, if there are any."""
    name = name.lower().replace("_", "-")
    known = [*settings, *COMMAND_FLAGS, *listener_flags()]
    matches = close_matches(name, known, count=2, cutoff=0.7)
    names = " or ".join(prefix + match for match in matches)
    return f"; did you mean {names}?" if names else ""
