"""All settings of a server, each a flag, with type, default and description.

Flags, environment variables, file keys, help texts and ``docs/configuration.md`` are
generated from this list. Settings that etcd has too have etcd's flag name, with ``_``
for ``-``. Durations are in seconds; ``heartbeat_interval`` and ``election_timeout`` are
in milliseconds, as in etcd. etcd's flags without effect are in ``foreign``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from revstore.config.forms import Form


def about(
    group: str,
    meaning: str,
    form: Form | None = None,
    *,
    choices: tuple[str, ...] = (),
    low: float | None = None,
    high: float | None = None,
    zero: bool = False,
    aliases: Mapping[str, str] = {},
) -> msgspec.Meta:
    """Return the metadata of a setting.

    ``zero``: 0 means the default. ``aliases``: alternative names of the choices.
    """
    extra: dict[str, Any] = {"group": group, "form": form, "choices": choices}
    extra |= {"low": low, "high": high, "zero": zero, "aliases": aliases}
    return msgspec.Meta(description=meaning, extra=extra)


MAX_UINT32 = 4_294_967_295

PARTS = "Plugins and profile"
MEMBER = "Member and data"
CLUSTER = "Cluster"
CLIENTS = "Clients and requests"
STORE = "Store, compaction and checks"
SECURITY = "Security"
LOGS = "Logs and metrics"


class ServerConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The effective settings of one server; see ``docs/configuration.md``."""

    # Plugins and profile.
    backend: Annotated[str, about(PARTS, "Backend plugin that stores the data.")] = (
        "lmdb"
    )
    wal: Annotated[str, about(PARTS, "Write-ahead log plugin.")] = "segment"
    consensus: Annotated[
        str,
        about(PARTS, "Consensus plugin; solo supports a single member only."),
    ] = "raft"
    transport: Annotated[str, about(PARTS, "Transport plugin for clients.")] = "grpc"
    peer_transport: Annotated[
        str, about(PARTS, "Transport plugin for connections between members.")
    ] = "tcp"
    profile: Annotated[
        str,
        about(
            PARTS,
            "Defaults for a workload; explicit settings override them.",
            choices=("", "read-heavy", "write-heavy", "kubernetes", "embedded"),
        ),
    ] = ""

    # Member and data.
    name: Annotated[
        str, about(MEMBER, "Name of this member, as in initial-cluster.")
    ] = "default"
    data_dir: Annotated[
        str,
        about(
            MEMBER,
            "Data directory; empty means <name>.revstore.",
            Form.PATH,
        ),
    ] = ""
    wal_dir: Annotated[
        str,
        about(
            MEMBER,
            "Write-ahead log directory; empty means inside data-dir.",
            Form.PATH,
        ),
    ] = ""
    unsafe_no_fsync: Annotated[
        bool,
        about(MEMBER, "Disable fsync. For tests only: a power failure loses data."),
    ] = False
    force_new_cluster: Annotated[
        bool,
        about(MEMBER, "Start a new single-member cluster with the existing data."),
    ] = False

    # Cluster.
    initial_cluster: Annotated[
        dict[str, tuple[str, ...]],
        about(
            CLUSTER,
            "Members at the first start; empty means only this one.",
            Form.CLUSTER,
        ),
    ] = {}
    discovery_srv: Annotated[
        str,
        about(
            CLUSTER,
            "Domain with SRV records of the members; replaces initial-cluster.",
        ),
    ] = ""
    discovery_srv_name: Annotated[
        str, about(CLUSTER, "Suffix of the SRV service name.")
    ] = ""
    discovery_token: Annotated[
        str,
        about(
            CLUSTER,
            "Token of the new cluster in the discovery cluster; replaces "
            "initial-cluster.",
        ),
    ] = ""
    discovery_endpoints: Annotated[
        tuple[str, ...], about(CLUSTER, "Client URLs of the discovery cluster.")
    ] = ()
    discovery_dial_timeout: Annotated[
        float,
        about(
            CLUSTER,
            "Timeout for connecting to the discovery cluster.",
            low=0.001,
            zero=True,
        ),
    ] = 2.0
    discovery_request_timeout: Annotated[
        float,
        about(
            CLUSTER,
            "Timeout of a request to the discovery cluster.",
            low=0.001,
            zero=True,
        ),
    ] = 5.0
    discovery_insecure_transport: Annotated[
        bool, about(CLUSTER, "Connect to the discovery cluster without TLS.")
    ] = True
    discovery_insecure_skip_tls_verify: Annotated[
        bool, about(CLUSTER, "Accept any certificate of the discovery cluster.")
    ] = False
    discovery_cert: Annotated[
        str, about(CLUSTER, "Certificate for the discovery cluster (PEM).", Form.PATH)
    ] = ""
    discovery_key: Annotated[
        str, about(CLUSTER, "Private key of discovery-cert (PEM).", Form.PATH)
    ] = ""
    discovery_cacert: Annotated[
        str,
        about(CLUSTER, "CA bundle that verifies the discovery cluster.", Form.PATH),
    ] = ""
    discovery_user: Annotated[
        str, about(CLUSTER, "User of the discovery cluster, or USER:PASSWORD.")
    ] = ""
    discovery_password: Annotated[
        str, about(CLUSTER, "Password of discovery-user.")
    ] = ""
    initial_cluster_state: Annotated[
        str,
        about(
            CLUSTER,
            "Create a new cluster or join an existing one.",
            choices=("new", "existing"),
        ),
    ] = "new"
    initial_cluster_token: Annotated[
        str, about(CLUSTER, "Token from which cluster and member ids are derived.")
    ] = "etcd-cluster"
    listen_peer_urls: Annotated[
        tuple[str, ...], about(CLUSTER, "URLs to listen on for peers.", Form.BIND_URLS)
    ] = ("http://localhost:2380",)
    initial_advertise_peer_urls: Annotated[
        tuple[str, ...],
        about(CLUSTER, "Peer URLs to advertise to the cluster.", Form.URLS),
    ] = ("http://localhost:2380",)
    heartbeat_interval: Annotated[
        int, about(CLUSTER, "Heartbeat interval in milliseconds.", low=1)
    ] = 100
    election_timeout: Annotated[
        int,
        about(
            CLUSTER,
            "Election timeout in milliseconds; at least 5 heartbeat intervals.",
            low=1,
            high=50_000,
        ),
    ] = 1000
    pre_vote: Annotated[
        bool, about(CLUSTER, "Enable Raft pre-vote, which avoids needless elections.")
    ] = True
    snapshot_count: Annotated[
        int,
        about(
            CLUSTER,
            "Applied entries between two snapshots.",
            low=1,
            zero=True,
        ),
    ] = 10_000
    snapshot_catchup_entries: Annotated[
        int,
        about(
            CLUSTER,
            "Log entries to keep for slow followers after a snapshot.",
            low=1,
            zero=True,
        ),
    ] = 5000
    strict_reconfig_check: Annotated[
        bool, about(CLUSTER, "Reject membership changes that would lose the quorum.")
    ] = True
    max_learners: Annotated[
        int, about(CLUSTER, "Maximum number of learners.", low=1, zero=True)
    ] = 1

    # Clients and requests.
    listen_client_urls: Annotated[
        tuple[str, ...],
        about(CLIENTS, "URLs to listen on for clients.", Form.BIND_URLS),
    ] = ("http://localhost:2379",)
    listen_client_http_urls: Annotated[
        tuple[str, ...],
        about(CLIENTS, "URLs to listen on for HTTP clients only.", Form.BIND_URLS),
    ] = ()
    listen_metrics_urls: Annotated[
        tuple[str, ...],
        about(CLIENTS, "Additional URLs for /metrics and /health.", Form.BIND_URLS),
    ] = ()
    advertise_client_urls: Annotated[
        tuple[str, ...],
        about(
            CLIENTS,
            "Client URLs to advertise; defaults to listen-client-urls.",
            Form.URLS,
        ),
    ] = ("http://localhost:2379",)
    max_request_bytes: Annotated[
        int, about(CLIENTS, "Maximum request size in bytes; at most 255 MiB.", low=1)
    ] = 1_572_864
    max_txn_ops: Annotated[
        int,
        about(CLIENTS, "Maximum number of operations in a transaction branch.", low=1),
    ] = 128
    max_concurrent_streams: Annotated[
        int,
        about(
            CLIENTS,
            "Maximum number of streams per connection.",
            low=1,
            zero=True,
            high=MAX_UINT32,
        ),
    ] = MAX_UINT32
    grpc_keepalive_min_time: Annotated[
        float, about(CLIENTS, "Minimum interval between client pings.", low=0)
    ] = 5.0
    grpc_keepalive_interval: Annotated[
        float, about(CLIENTS, "Interval between server pings; 0 disables them.", low=0)
    ] = 7200.0
    grpc_keepalive_timeout: Annotated[
        float, about(CLIENTS, "Time to wait for a ping response before closing.", low=0)
    ] = 20.0
    host_whitelist: Annotated[
        tuple[str, ...],
        about(CLIENTS, "Accepted Host headers for requests without TLS."),
    ] = ("*",)
    cors: Annotated[
        tuple[str, ...],
        about(CLIENTS, "Allowed CORS origins."),
    ] = ("*",)
    enable_grpc_gateway: Annotated[
        bool, about(CLIENTS, "Enable the JSON gateway at /v3/.")
    ] = True
    grpc_reflection: Annotated[
        bool, about(CLIENTS, "Enable gRPC server reflection, for grpcurl and others.")
    ] = False
    watch_progress_notify_interval: Annotated[
        float,
        about(
            CLIENTS,
            "Interval between progress notifications of a watch.",
            low=0.1,
            zero=True,
        ),
    ] = 600.0

    # Store, compaction and checks.
    quota_backend_bytes: Annotated[
        int,
        about(STORE, "Backend quota in bytes; 0 means 2 GiB, negative disables it."),
    ] = 0
    backend_batch_limit: Annotated[
        int,
        about(STORE, "Maximum changes per backend write; 0 means 20,000.", low=0),
    ] = 0
    backend_batch_interval: Annotated[
        float,
        about(STORE, "Maximum time between backend writes; 0 means 1 s.", low=0),
    ] = 0.0
    auto_compaction_mode: Annotated[
        str,
        about(
            STORE,
            "Unit of auto-compaction-retention: time or revisions.",
            choices=("periodic", "revision"),
        ),
    ] = "periodic"
    auto_compaction_retention: Annotated[
        float,
        about(
            STORE,
            "History to keep: duration, hours or revisions; 0 disables it.",
            Form.RETENTION,
        ),
    ] = 0.0
    compaction_batch_limit: Annotated[
        int,
        about(
            STORE, "Maximum revisions deleted per compaction step.", low=1, zero=True
        ),
    ] = 1000
    compaction_sleep_interval: Annotated[
        float,
        about(STORE, "Pause between compaction steps.", low=0, zero=True),
    ] = 0.01
    corrupt_check_time: Annotated[
        float,
        about(
            STORE, "Interval of data checks between members; 0 disables them.", low=0
        ),
    ] = 0.0
    compact_hash_check_time: Annotated[
        float, about(STORE, "Interval of compaction hash checks.", low=1)
    ] = 60.0
    feature_gates: Annotated[
        dict[str, bool], about(STORE, "Feature gates to enable or disable.", Form.GATES)
    ] = {}

    # Security.
    cert_file: Annotated[
        str, about(SECURITY, "Server certificate for clients (PEM).", Form.PATH)
    ] = ""
    key_file: Annotated[
        str, about(SECURITY, "Private key of cert-file (PEM).", Form.PATH)
    ] = ""
    trusted_ca_file: Annotated[
        str,
        about(
            SECURITY, "CA bundle that verifies client certificates (PEM).", Form.PATH
        ),
    ] = ""
    client_cert_auth: Annotated[
        bool,
        about(
            SECURITY,
            "Require client certificates; the common name is the user.",
        ),
    ] = False
    client_cert_allowed_cn: Annotated[
        tuple[str, ...],
        about(SECURITY, "Allowed common names of client certificates."),
    ] = ()
    client_cert_allowed_hostname: Annotated[
        tuple[str, ...],
        about(SECURITY, "Allowed host names of client certificates."),
    ] = ()
    client_crl_file: Annotated[
        str,
        about(
            SECURITY, "Revocation list for client certificates (PEM or DER).", Form.PATH
        ),
    ] = ""
    auto_tls: Annotated[
        bool, about(SECURITY, "Generate a self-signed certificate for clients.")
    ] = False
    peer_cert_file: Annotated[
        str, about(SECURITY, "Certificate for peers (PEM).", Form.PATH)
    ] = ""
    peer_key_file: Annotated[
        str, about(SECURITY, "Private key of peer-cert-file (PEM).", Form.PATH)
    ] = ""
    peer_client_cert_file: Annotated[
        str,
        about(
            SECURITY,
            "Certificate for outgoing connections; defaults to peer-cert-file.",
            Form.PATH,
        ),
    ] = ""
    peer_client_key_file: Annotated[
        str, about(SECURITY, "Private key of peer-client-cert-file (PEM).", Form.PATH)
    ] = ""
    peer_trusted_ca_file: Annotated[
        str,
        about(SECURITY, "CA bundle that verifies peer certificates (PEM).", Form.PATH),
    ] = ""
    peer_client_cert_auth: Annotated[
        bool, about(SECURITY, "Require peer certificates.")
    ] = False
    peer_cert_allowed_cn: Annotated[
        tuple[str, ...],
        about(SECURITY, "Allowed common names of peer certificates."),
    ] = ()
    peer_cert_allowed_hostname: Annotated[
        tuple[str, ...],
        about(
            SECURITY,
            "Allowed host names of peer certificates; excludes peer-cert-allowed-cn.",
        ),
    ] = ()
    peer_skip_client_san_verification: Annotated[
        bool,
        about(SECURITY, "Skip the check of a peer's address against its certificate."),
    ] = False
    peer_crl_file: Annotated[
        str,
        about(
            SECURITY, "Revocation list for peer certificates (PEM or DER).", Form.PATH
        ),
    ] = ""
    peer_auto_tls: Annotated[
        bool,
        about(
            SECURITY,
            "Generate a self-signed certificate for peers; encrypts without "
            "authentication.",
        ),
    ] = False
    self_signed_cert_validity: Annotated[
        int,
        about(
            SECURITY, "Validity of self-signed certificates in years.", low=1, zero=True
        ),
    ] = 1
    cipher_suites: Annotated[
        tuple[str, ...],
        about(
            SECURITY,
            "Cipher suites of TLS 1.2, by etcd's names; empty means the default ones.",
        ),
    ] = ()
    tls_min_version: Annotated[
        str,
        about(SECURITY, "Minimum TLS version.", choices=("TLS1.2", "TLS1.3", "")),
    ] = "TLS1.2"
    tls_max_version: Annotated[
        str,
        about(
            SECURITY,
            "Maximum TLS version; empty means any.",
            choices=("", "TLS1.2", "TLS1.3"),
        ),
    ] = ""
    auth_token: Annotated[
        str,
        about(SECURITY, "Token type: simple, or jwt,sign-method=...,pub-key=..."),
    ] = "simple"
    auth_token_ttl: Annotated[
        int, about(SECURITY, "Lifetime of simple tokens in seconds.", low=1, zero=True)
    ] = 300
    bcrypt_cost: Annotated[
        int,
        about(SECURITY, "Cost of bcrypt password hashes.", low=4, zero=True, high=31),
    ] = 10

    # Logs and metrics.
    log_level: Annotated[
        str,
        about(
            LOGS,
            "Minimum log level.",
            choices=("debug", "info", "warn", "error", "panic", "fatal"),
            aliases={"": "info", "warning": "warn", "dpanic": "panic"},
        ),
    ] = "info"
    log_format: Annotated[
        str,
        about(
            LOGS,
            "Log format.",
            choices=("json", "console"),
            aliases={"": "json"},
        ),
    ] = "json"
    log_outputs: Annotated[
        tuple[str, ...],
        about(LOGS, "Log outputs: stderr, stdout or files; default means stderr."),
    ] = ("default",)
    enable_log_rotation: Annotated[
        bool, about(LOGS, "Enable rotation of the log file in log-outputs.")
    ] = False
    log_rotation_config_json: Annotated[
        str,
        about(LOGS, "Log rotation: maxsize in MB, maxbackups in files."),
    ] = '{"maxsize":100,"maxage":0,"maxbackups":0,"localtime":false,"compress":false}'
    metrics: Annotated[
        str,
        about(
            LOGS,
            "Metrics level: extensive adds durations of calls, others mean basic.",
        ),
    ] = "basic"
    warning_apply_duration: Annotated[
        float, about(LOGS, "Log a warning if applying a request takes longer.", low=0)
    ] = 0.1
    warning_unary_request_duration: Annotated[
        float,
        about(LOGS, "Log a warning if a request takes longer.", low=0, zero=True),
    ] = 0.3
