"""The names that the manual shows, and the private modules that define them.

These are the core's only references to the packages above it. A name is imported when it
is first used (PEP 562). ``make fix`` writes each public module's stub from this table, so
that type checkers and editors find the definitions too.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from importlib import import_module
from typing import Any

from revstore.loading import import_quickly

NAMES: dict[str, dict[str, str]] = {
    "revstore": {
        "revstore": "aio client codecs errors recipes",
        "revstore.common.native_faults": "set_fault_handlers",
        "revstore.common.prefixes": "prefix_end",
        "revstore.errors": "ApiError RevstoreError",
        "revstore.version": "__version__",
        "revstore_library.client.retry": "OutcomeUnknown",
        "revstore_library.client.sync": "connect",
        "revstore_library.embedded.open_sync": "open=open_store",
        "revstore_library.embedded.sharing.sync": "SharedStore",
        "revstore_library.embedded.sync": "EmbeddedStore",
        "revstore_library.store.mirror_snapshot": "MirrorChange MirrorSnapshot",
        "revstore_library.store.rows": "Rows",
        "revstore_library.store.sync.lease": "Lease",
        "revstore_library.store.sync.mirror": "Mirror",
        "revstore_library.store.sync.store": "Store TypedStore View",
        "revstore_library.store.sync.transaction": "Transaction",
        "revstore_library.store.sync.watch": "Watcher",
        "revstore_library.store.txn": "Compare Delete Get Operation Put Txn",
        "revstore_library.store.values": """
            DeleteResult EventType HashResult KeyValue LeaseInfo Position PutResult
            RangeResult StoreSize TxnResult WatchBatch WatchCanceled WatchEvent
        """,
        "revstore_commands.offline.restore": "restore",
    },
    "revstore.activity.reports": {
        "revstore_features.activity.reports": """
            DEPTH_MAX GRACE_S INTERVAL_MAX_S POLL_PATH ROWS_MAX LaggingWatcher Load
            MemberAddress MemberReport Poll Row SlowRequest Tables client_label heaviest
        """,
        "revstore_features.clients.reports": """
            CONNECTIONS_MAX COUNTING_MAX_S DISCONNECT_PATH LIST_PATH ConnectionRow
            ConnectionTable Disconnect ListConnections MemberConnections
        """,
        "revstore_features.clients.roles": """
            LIMIT_MAX REQUESTS WATCHERS LimitRole LimitsByName effective_limits
            limit_roles
        """,
        "revstore_member.replica.policies.quota_report": "QUOTAS_PATH QuotaReport",
        "revstore_member.replica.policies.quota_roles": """
            BYTES KEYS QUOTA_MAX QuotaRole QuotasByPrefix effective_quotas quota_roles
        """,
    },
    "revstore.aio": {
        "revstore.common.closing": "AsyncOpening",
        "revstore_library.client.aio": "connect",
        "revstore_library.embedded.aio": "AsyncEmbeddedStore",
        "revstore_library.embedded.open_aio": "open=open_store",
        "revstore_library.embedded.sharing.aio": "AsyncSharedStore",
        "revstore_library.store.aio.lease": "AsyncLease",
        "revstore_library.store.aio.mirror": "AsyncMirror",
        "revstore_library.store.aio.store": "AsyncStore AsyncTypedStore AsyncView",
        "revstore_library.store.aio.transaction": "AsyncTransaction",
        "revstore_library.store.aio.watch": "AsyncWatcher",
        "revstore_library.store.rows": "AsyncRows",
    },
    "revstore.cli.files": {
        "revstore.plugin.listeners": "restore_flags",
        "revstore_member.backup.file": "is_bare",
        "revstore_commands.offline.commands.files": """
            copy_variables defragment_directory open_versions summarize_backup
            temporary_copy
        """,
        "revstore_commands.offline.commands.source": "Flags",
        "revstore_commands.offline.replay": "scratch_store",
        "revstore_commands.offline.versions": "StoredVersions",
    },
    "revstore.client": {
        "revstore.client": "admin raw",
        "revstore.interfaces.channel": "ChannelTls",
        "revstore_library.client.aio": "AsyncClient connect",
        "revstore_library.client.retry": "OutcomeUnknown",
        "revstore_library.client.sync": "Client connect_sync=connect",
        "revstore_library.client.values": "Alarm AuthStatus Member Permission Status",
    },
    "revstore.client.admin": {
        "revstore_library.client.admin": "AuthAdmin CallerSource Cluster Maintenance",
    },
    "revstore.client.raw": {
        "revstore.plugin.schemes": "TLS_SCHEMES",
        "revstore_library.client.aio": "connection_of open_client",
        "revstore_library.client.caller": "CallOptions Caller",
        "revstore_library.client.endpoints": "parse_endpoints preferred_urls shared_endpoint",
        "revstore_library.client.pool": "cancel_all",
        "revstore_library.client.progress": "PROBE_REVISION",
        "revstore_library.client.retry": "TOKEN_ERRORS",
        "revstore_library.client.values": "decode_status",
        "revstore_library.store.api_errors": "typed_error",
        "revstore_library.store.arguments": """
            ALL INT64_MAX Span deadline_after make_span time_left to_number
        """,
        "revstore_library.store.arrow": "pairs_table",
        "revstore_library.store.calls": """
            TARGET_PAGE_BYTES count_call=count latest_revision_call=latest_revision
        """,
        "revstore_library.store.methods": """
            MEMBER_LIST RANGE STATUS TIME_TO_LIVE WATCH Method Response RetryPolicy
        """,
        "revstore_library.store.values": "cancel_reason make_pair to_key",
    },
    "revstore.codecs": {
        "revstore_library.store.codec_interface": "Codec check_codec",
        "revstore_library.store.codecs": "Json MsgPack Pickle Text",
    },
    "revstore.interfaces.plugin_tools": {
        "revstore.common": "native open_file_limit",
        "revstore.common.btrfs": "overwrite_in_place",
        "revstore.common.ciphers": "DEFAULT_CIPHERS openssl_ciphers",
        "revstore.common.closing": "Closing",
        "revstore.common.damage": "ADVICE damaged",
        "revstore.common.detached": "read_file run_detached wait_for_files",
        "revstore.common.disk_space": "check_room_for_copy",
        "revstore.common.durations": """
            NANOSECONDS format_duration format_seconds parse_duration parse_seconds
        """,
        "revstore.common.extras": "import_x509 install_hint",
        "revstore.common.file_kinds": """
            TEXT_KIND UNKNOWN_KIND content_kind file_kind wrong_kind
        """,
        "revstore.common.gil": "CHUNK_ITEMS chunks pause_if_due use_long_pauses",
        "revstore.common.histogram": "DISK_BOUNDS_S NETWORK_BOUNDS_S Histogram",
        "revstore.common.kernels": "Kernel",
        "revstore.common.logs": "get_logger=get",
        "revstore.common.native_faults": "Fault catch_faults",
        "revstore.common.paths": "absolute_path",
        "revstore.common.platform": """
            free_in_background make_durable remove_file reserve sync_directory sync_file
        """,
        "revstore.common.ports": "reserve_port",
        "revstore.common.question_sender": "QUESTION_SENDER QuestionSender",
        "revstore.common.quantities": """
            format_decimal_size parse_boolean parse_size parse_whole_seconds
        """,
        "revstore.common.resolver": "lookup normalize_ip resolve_all reverse_lookup",
        "revstore.common.steps": "advance",
        "revstore.common.suggest": "did_you_mean",
        "revstore.common.terminal": "escape unescape",
        "revstore.common.text_files": "detect_encoding lookalike_hint read_text",
        "revstore.common.unix_paths": "short_path socket_name",
        "revstore.common.url_secrets": "SplitUrl split_url",
        "revstore.common.urls": "UNIX_SCHEMES socket_path",
        "revstore.common.witness": """
            WITNESS_BYTES WITNESS_NAME decode_witness encode_witness
        """,
    },
    "revstore.recipes": {
        "revstore_library.store.recipes.aio": """
            AsyncCounter AsyncElection AsyncHeldLock AsyncJob AsyncLeadership AsyncLock
            AsyncQueue AsyncRegistration
        """,
        "revstore_library.store.recipes.attempts": "DeadJob",
        "revstore_library.store.recipes.cancellation": "CampaignCanceledError",
        "revstore_library.store.recipes.lock_lost": "LockLostError",
        "revstore_library.store.recipes.sync": """
            Counter Election HeldLock Job Leadership Lock Queue Registration
        """,
    },
}
"""By public module and by origin, the names. ``public=private`` renames one."""


def exports(module: str) -> Iterator[tuple[str, str, str]]:
    """Yield each name of a public module, with its origin and its name there."""
    for origin, names in NAMES[module].items():
        for text in names.split():
            public, _, private = text.partition("=")
            yield public, origin, private or public


def lazy_names(
    module: str,
) -> tuple[list[str], Callable[[str], Any], Callable[[], list[str]]]:
    """Return ``__all__``, ``__getattr__`` and ``__dir__`` for a public module."""
    origins = {public: (origin, private) for public, origin, private in exports(module)}

    def get(name: str) -> Any:
        if name not in origins:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        origin, private = origins[name]
        if origin == module:  # The statement below would ask this function again.
            return import_module(f"{module}.{name}")
        # Like ``from origin import private``, this also finds a submodule.
        value = getattr(import_quickly(origin, private), private)
        setattr(sys.modules[module], name, value)
        return value

    return sorted(origins), get, lambda: sorted(origins)
