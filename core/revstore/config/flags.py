"""The server's settings, with their types, defaults and descriptions.

Flags, environment variables, file keys, help text and ``docs/configuration.md`` are all
generated from ``ServerConfig``. Names match etcd's flags. Durations are in seconds,
except for ``heartbeat_interval`` and ``election_timeout`` (milliseconds, as in etcd).
Flags that have no effect in revstore are listed in ``unsupported``.
A flag reaches the replica only if ``server.member_settings`` passes it on.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any, TypeVar

from revstore.common.suggest import did_you_mean
from revstore.config.formats import Format, format_value

T = TypeVar("T")

MAX_UINT32 = 4_294_967_295
BUMP_MAX = 2**62
"""Revisions have 63 bits, and the store needs room to go on."""
PLUGIN_GROUP = "Plugins and profile"
RESTORE_GROUP = "Restoring at startup"
SECURITY_GROUP = "Security"
SECRETS = ("discovery-user", "discovery-password")
"""Settings that may contain a password, and must never be printed or logged."""
RESTRICTIONS = (
    "trusted-ca-file",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "client-crl-file",
    "peer-trusted-ca-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-crl-file",
    "discovery-cacert",
    "cipher-suites",
    "tls-min-version",
)
"""Settings that allow more when they are empty."""
_DEFAULT_FORMATS: dict[type, Format] = {
    str: Format.TEXT,
    int: Format.INTEGER,
    bool: Format.BOOLEAN,
    float: Format.DURATION,
    tuple: Format.LIST,
}
_QUOTES = ('"', "'", "\u2019", "\u201d")
_UNIT_HINTS = {
    Format.SIZE: "a bare number is bytes, so add a unit, as in 8MiB or 8GiB",
    Format.MILLISECONDS: "a bare number is milliseconds, so add a unit, as in 1s",
    Format.SECONDS: "a bare number is seconds, so add a unit, as in 5m",
    Format.YEARS: "a bare number is years, so add a unit, as in 365d",
    Format.DURATION: "a bare number in YAML is nanoseconds, so add a unit, as in 5s",
}


@dataclass(frozen=True)
class Setting:
    """Metadata for one ``ServerConfig`` field."""

    group: str
    default: Any
    description: str
    syntax: Format
    choices: tuple[str, ...] = ()
    aliases: Mapping[str, str] = field(default_factory=dict)
    """Alternative spellings for the choices."""
    low: float | None = None
    high: float | None = None
    zero: bool = False
    """If true, 0 selects the default."""
    usual: tuple[float, float] = (0, math.inf)
    """Positive values outside this range probably lack a unit, and cause a warning."""

    @property
    def format(self) -> Format:
        """The plain format, whose values stay valid when ``syntax`` accepts more."""
        return self.syntax.plain

    def validate(self, value: Any) -> Any:
        """Return the normalized value, or raise ValueError if it is not allowed."""
        if self.zero and value == 0:
            return self.default
        if self.choices:
            word = value.strip().lower()
            canonical = self.aliases.get(word, word)
            for choice in self.choices:
                if choice.lower() == canonical:
                    return choice
            allowed = ", ".join(repr(choice) for choice in self.choices if choice)
            # Only for a typo: a choice that merely looks similar can mean the opposite.
            hint = did_you_mean(value, self.choices, cutoff=0.8)
            raise ValueError(f"{value!r} is not one of {allowed}{hint}")
        if self.low is not None and value < self.low:
            raise ValueError(f"must be at least {format_value(self.syntax, self.low)}")
        if self.high is not None and value > self.high:
            raise ValueError(f"must be at most {format_value(self.syntax, self.high)}")
        return value

    def doubt(self, value: Any) -> str:
        """Return the reason why a valid value is probably a mistake, if any."""
        if self.syntax in (Format.TEXT, Format.PATH):
            if value != value.strip():
                return "begins or ends with white space, which is part of the value"
            if value.endswith(_QUOTES):
                return "ends with a quotation mark, which is part of the value"
        elif self.syntax in _UNIT_HINTS and value > 0:
            low, high = self.usual
            if self.syntax is Format.DURATION:
                low = low or 0.001
            if not low <= value <= high:
                text = format_value(self.syntax, value)
                size = "small" if value < low else "large"
                return f"of {text} is unusually {size}; {_UNIT_HINTS[self.syntax]}"
        return ""

    def default_text(self) -> str:
        """Return the default in flag syntax."""
        return format_value(self.syntax, self.default)

    def help_text(self) -> str:
        """Return the description, followed by the choices and the meaning of 0."""
        text = self.description
        if self.choices:
            text += f" One of {', '.join(filter(None, self.choices))}."
        return f"{text} 0 means the default." if self.zero else text


@dataclass(frozen=True)
class _Group:
    """A section of the help text. Calling it declares a setting in that section."""

    title: str

    def __call__(
        self, default: T, description: str, fmt: Format | None = None, **limits: Any
    ) -> T:
        fmt = fmt or _DEFAULT_FORMATS[type(default)]
        setting = Setting(self.title, default, description, fmt, **limits)
        return field(default_factory=lambda: default, metadata={"setting": setting})

    def path(self, description: str) -> str:
        return self("", description, Format.PATH)


_plugins = _Group(PLUGIN_GROUP)
_member = _Group("Member and data")
_cluster = _Group("Cluster")
_restore = _Group(RESTORE_GROUP)
_clients = _Group("Clients and requests")
_store = _Group("Store, compaction and checks")
_security = _Group(SECURITY_GROUP)
_logs = _Group("Logs and metrics")


@dataclass(frozen=True, kw_only=True)
class ServerConfig:
    """A server's effective settings; see ``docs/configuration.md``."""

    backend: str = _plugins(
        "lmdb",
        "Backend plugin that stores the data. Unless this is set, an existing data "
        "directory keeps its own.",
        Format.PLUGIN,
    )
    convert_backend: bool = _plugins(
        False, "At startup, convert a data directory that has another backend."
    )
    wal: str = _plugins("segment", "Write-ahead log plugin.", Format.PLUGIN)
    consensus: str = _plugins(
        "raft", "Consensus plugin; solo supports a single member only.", Format.PLUGIN
    )
    transport: str = _plugins("grpc", "Transport plugin for clients.", Format.PLUGIN)
    peer_transport: str = _plugins(
        "tcp", "Transport plugin for connections between members.", Format.PLUGIN
    )
    profile: str = _plugins(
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

    name: str = _member("default", "Name of this member, as in initial-cluster.")
    data_dir: str = _member.path("Data directory; empty means <name>.revstore.")
    wal_dir: str = _member.path(
        "Write-ahead log directory; empty means inside data-dir."
    )
    unsafe_no_fsync: bool = _member(
        False, "Disable fsync. For tests only: a power failure loses data."
    )
    force_new_cluster: bool = _member(
        False, "Start a new single-member cluster with the existing data."
    )

    initial_cluster: Mapping[str, tuple[str, ...]] = _cluster(
        {}, "Initial members; defaults to this member alone.", Format.CLUSTER
    )
    auto_membership: bool = _cluster(
        False,
        "Create, join, rejoin or leave the cluster as needed; initial-cluster lists "
        "the wanted members.",
    )
    previous_cluster: Mapping[str, tuple[str, ...]] = _cluster(
        {},
        "The members before a scale-down; while initial-cluster omits one of them, "
        "no cluster is created.",
        Format.CLUSTER,
    )
    force_new_cluster_once: int = _cluster(
        0,
        "With auto-membership, force a new cluster if the peers have no leader, and "
        "this number is higher than at any earlier start.",
        low=0,
    )
    discovery_srv: str = _cluster(
        "", "Domain for DNS SRV discovery; replaces initial-cluster."
    )
    discovery_srv_name: str = _cluster("", "SRV service name suffix.")
    discovery_token: str = _cluster(
        "", "Token for v3 discovery; replaces initial-cluster."
    )
    discovery_endpoints: tuple[str, ...] = _cluster((), "Discovery cluster URLs.")
    discovery_dial_timeout: float = _cluster(
        2.0, "Timeout for connecting to the discovery cluster.", low=0.001, zero=True
    )
    discovery_request_timeout: float = _cluster(
        5.0, "Timeout for requests to the discovery cluster.", low=0.001, zero=True
    )
    discovery_insecure_transport: bool = _cluster(
        True, "Connect to the discovery cluster without TLS."
    )
    discovery_insecure_skip_tls_verify: bool = _cluster(
        False, "Skip verifying the discovery cluster's certificate."
    )
    discovery_cert: str = _cluster.path("Certificate for the discovery cluster (PEM).")
    discovery_key: str = _cluster.path("Private key for discovery-cert (PEM).")
    discovery_cacert: str = _cluster.path(
        "CA bundle used to verify the discovery cluster."
    )
    discovery_user: str = _cluster("", "USER[:PASSWORD] for the discovery cluster.")
    discovery_password: str = _cluster("", "Password for discovery-user.")
    initial_cluster_state: str = _cluster(
        "new",
        "Create a new cluster or join an existing one.",
        choices=("new", "existing"),
    )
    initial_cluster_token: str = _cluster(
        "etcd-cluster", "Token from which cluster and member IDs are derived."
    )
    listen_peer_urls: tuple[str, ...] = _cluster(
        ("http://localhost:2380",), "URLs to listen on for peers.", Format.BIND_URLS
    )
    initial_advertise_peer_urls: tuple[str, ...] = _cluster(
        ("http://localhost:2380",),
        "Peer URLs to advertise to the cluster.",
        Format.URLS,
    )
    heartbeat_interval: int = _cluster(
        100, "Heartbeat interval in milliseconds.", Format.MILLISECONDS, low=1
    )
    election_timeout: int = _cluster(
        1000,
        "Election timeout in milliseconds; at least 5 heartbeat intervals.",
        Format.MILLISECONDS,
        usual=(50, math.inf),
        low=1,
        high=50_000,
    )
    pre_vote: bool = _cluster(
        True, "Enable Raft pre-vote, which avoids needless elections."
    )
    snapshot_count: int = _cluster(
        10_000, "Number of applied entries between snapshots.", low=1, zero=True
    )
    snapshot_catchup_entries: int = _cluster(
        5000,
        "Log entries to keep for slow followers after a snapshot.",
        low=1,
        zero=True,
    )
    strict_reconfig_check: bool = _cluster(
        True, "Reject membership changes that would cause quorum loss."
    )
    max_learners: int = _cluster(1, "Maximum number of learners.", low=1, zero=True)

    restore_from: str = _restore(
        "",
        "Archive URL or snapshot file that a new store starts from; it is only read, "
        "and only while all members and the store's own archive are empty.",
    )
    restore_to_time: str = _restore(
        "", "Time to restore from that archive, such as '2026-12-24 09:30Z'."
    )
    restore_to_revision: int = _restore(
        0, "Revision to restore from that archive; 0 means the newest.", low=0
    )
    restore_timeline: str = _restore(
        "", "Timeline to restore from that archive; see 'revstore archive list'."
    )
    restore_key_file: str = _restore.path(
        "age identity file that decrypts that archive."
    )
    restore_bump_revision: int = _restore(
        0,
        "Add this to the revision of restore-from; 0 raises it to the Unix time in "
        "microseconds. Either way, its history is marked as compacted.",
        low=0,
        high=BUMP_MAX,
    )

    listen_client_urls: tuple[str, ...] = _clients(
        ("http://localhost:2379",), "URLs to listen on for clients.", Format.BIND_URLS
    )
    listen_client_http_urls: tuple[str, ...] = _clients(
        (), "URLs to listen on for HTTP clients only.", Format.BIND_URLS
    )
    listen_metrics_urls: tuple[str, ...] = _clients(
        (), "Additional URLs for /metrics and /health.", Format.BIND_URLS
    )
    advertise_client_urls: tuple[str, ...] = _clients(
        ("http://localhost:2379",),
        "Client URLs to advertise; defaults to listen-client-urls.",
        Format.URLS,
    )
    max_request_bytes: int = _clients(
        1_572_864,
        "Maximum request size in bytes; at most 255 MiB.",
        Format.SIZE,
        low=1,
        usual=(1024, math.inf),
    )
    max_txn_ops: int = _clients(
        128, "Maximum number of operations in a transaction branch.", low=1
    )
    max_concurrent_streams: int = _clients(
        MAX_UINT32,
        "Maximum number of streams per connection.",
        low=1,
        zero=True,
        high=MAX_UINT32,
    )
    grpc_keepalive_min_time: float = _clients(
        5.0, "Minimum interval between client pings.", low=0
    )
    grpc_keepalive_interval: float = _clients(
        7200.0, "Interval between server pings; 0 disables them.", low=0
    )
    grpc_keepalive_timeout: float = _clients(
        20.0, "Time to wait for a ping response before closing.", low=0
    )
    host_whitelist: tuple[str, ...] = _clients(
        ("*",), "Accepted Host headers for requests without TLS."
    )
    cors: tuple[str, ...] = _clients(
        (),
        "Origins of the web pages that may call the server, such as "
        "https://app.example; * admits every site.",
    )
    enable_grpc_gateway: bool = _clients(True, "Enable the JSON gateway at /v3/.")
    grpc_reflection: bool = _clients(
        False, "Enable gRPC server reflection, for tools such as grpcurl."
    )
    watch_progress_notify_interval: float = _clients(
        600.0, "Interval between watch progress notifications.", low=0.1, zero=True
    )

    quota_backend_bytes: int = _store(
        0,
        "Backend quota in bytes; 0 means 2 GiB, negative disables it.",
        Format.SIZE,
        usual=(1024**2, math.inf),
    )
    backend_batch_limit: int = _store(
        0, "Maximum changes per backend write; 0 lets the backend choose.", low=0
    )
    backend_batch_interval: float = _store(
        0.0, "Maximum time between backend writes; 0 means 2 s.", low=0
    )
    auto_compaction_mode: str = _store(
        "periodic",
        "Unit of auto-compaction-retention: time or revisions.",
        choices=("periodic", "revision"),
    )
    auto_compaction_retention: float = _store(
        0.0,
        "History to keep: duration, hours or revisions; 0 disables it.",
        Format.RETENTION,
    )
    compaction_batch_limit: int = _store(
        250, "Maximum revisions deleted per compaction step.", low=1, zero=True
    )
    compaction_sleep_interval: float = _store(
        0.0,
        "Pause between compaction steps; requests go first even without one.",
        low=0,
        usual=(1e-5, math.inf),
    )
    scrub_interval: float = _store(
        30.0, "Pause between scrubs of the stored data; 0 disables them.", low=0
    )
    scrub_rate_bytes: int = _store(
        8 << 20, "Maximum bytes that a scrub reads per second.", Format.SIZE, low=1
    )
    self_repair: bool = _store(
        True, "Set damaged data aside and rebuild it from the other members."
    )
    digest_check_time: float = _store(
        10.0, "Interval between comparisons of members' data; 0 disables them.", low=0
    )
    corrupt_check_time: float = _store(
        0.0, "Interval between corruption checks; 0 disables them.", low=0
    )
    compact_hash_check_time: float = _store(
        60.0, "Interval between compaction hash checks.", low=1
    )
    feature_gates: Mapping[str, bool] = _store(
        {}, "Feature gates to enable or disable.", Format.GATES
    )

    cert_file: str = _security.path("Server certificate for clients (PEM).")
    key_file: str = _security.path("Private key for cert-file (PEM).")
    trusted_ca_file: str = _security.path(
        "CA bundle used to verify client certificates (PEM)."
    )
    client_cert_auth: bool = _security(
        False, "Require client certificates; the common name is the user."
    )
    client_cert_allowed_cn: tuple[str, ...] = _security(
        (), "Allowed common names in client certificates.", Format.COMMON_NAMES
    )
    client_cert_allowed_hostname: tuple[str, ...] = _security(
        (), "Allowed host names in client certificates.", Format.HOST_NAMES
    )
    client_crl_file: str = _security.path(
        "Revocation list for client certificates (PEM or DER)."
    )
    metrics_skip_client_san_verification: bool = _security(
        False,
        "Do not check a client's address against its certificate on metrics URLs.",
    )
    auto_tls: bool = _security(False, "Generate a self-signed certificate for clients.")
    peer_cert_file: str = _security.path("Certificate for peers (PEM).")
    peer_key_file: str = _security.path("Private key for peer-cert-file (PEM).")
    peer_client_cert_file: str = _security.path(
        "Certificate for outgoing connections; defaults to peer-cert-file."
    )
    peer_client_key_file: str = _security.path(
        "Private key for peer-client-cert-file (PEM)."
    )
    peer_trusted_ca_file: str = _security.path(
        "CA bundle used to verify peer certificates (PEM)."
    )
    peer_client_cert_auth: bool = _security(False, "Require peer certificates.")
    peer_cert_allowed_cn: tuple[str, ...] = _security(
        (), "Allowed common names in peer certificates.", Format.COMMON_NAMES
    )
    peer_cert_allowed_hostname: tuple[str, ...] = _security(
        (),
        "Allowed host names in peer certificates; conflicts with peer-cert-allowed-cn.",
        Format.HOST_NAMES,
    )
    peer_skip_client_san_verification: bool = _security(
        False, "Do not check a peer's address against its certificate."
    )
    peer_crl_file: str = _security.path(
        "Revocation list for peer certificates (PEM or DER)."
    )
    peer_auto_tls: bool = _security(
        False,
        "Generate a self-signed certificate for peers; encrypts without "
        "authentication.",
    )
    self_signed_cert_validity: int = _security(
        1,
        "Validity period of self-signed certificates in years.",
        Format.YEARS,
        low=1,
        zero=True,
        usual=(1, 100),
    )
    cipher_suites: tuple[str, ...] = _security(
        (), "TLS 1.2 cipher suites, named as in etcd; empty means the defaults."
    )
    tls_min_version: str = _security(
        "TLS1.2", "Minimum TLS version.", choices=("TLS1.2", "TLS1.3", "")
    )
    tls_max_version: str = _security(
        "", "Maximum TLS version; empty means any.", choices=("", "TLS1.2", "TLS1.3")
    )
    auth_token: str = _security(
        "simple", "Token type: simple, or jwt,sign-method=...,pub-key=...", Format.TOKEN
    )
    auth_token_ttl: int = _security(
        300,
        "Lifetime of simple tokens in seconds.",
        Format.SECONDS,
        low=1,
        zero=True,
        usual=(10, math.inf),
    )
    bcrypt_cost: int = _security(
        10, "bcrypt cost for password hashing.", low=4, zero=True, high=31
    )

    log_level: str = _logs(
        "info",
        "Minimum log level.",
        choices=("debug", "info", "warn", "error", "panic", "fatal"),
        aliases={"": "info", "warning": "warn", "dpanic": "panic"},
    )
    log_format: str = _logs(
        "json", "Log format.", choices=("json", "console"), aliases={"": "json"}
    )
    log_outputs: tuple[str, ...] = _logs(
        ("default",), "Log outputs: stderr, stdout or files; default means stderr."
    )
    enable_log_rotation: bool = _logs(
        False, "Enable rotation of the log file in log-outputs."
    )
    log_rotation_config_json: str = _logs(
        '{"maxsize":100,"maxage":0,"maxbackups":0,"localtime":false,"compress":false}',
        "Log rotation: maxsize (in MB) and maxbackups (files to keep).",
    )
    metrics: str = _logs(
        "basic",
        "extensive adds RPC latency histograms; any other value means basic.",
        Format.NAME,
    )
    warning_apply_duration: float = _logs(
        0.1, "Warn if applying a request takes longer than this.", low=0
    )
    warning_unary_request_duration: float = _logs(
        0.3, "Warn if a request takes longer than this.", low=0, zero=True
    )

    def get(self, flag: str) -> Any:
        """Look up a value by its flag name."""
        return getattr(self, flag.replace("-", "_"))


SETTINGS: dict[str, Setting] = {
    config_field.name.replace("_", "-"): config_field.metadata["setting"]
    for config_field in fields(ServerConfig)
}
"""All settings by flag name, in declaration order."""
