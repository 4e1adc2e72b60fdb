"""Optional helpers for plugins of any kind; ``docs/plugins/imports.md`` lists them.

Each is imported when it is first used. The rest of ``revstore.common`` is private.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from revstore.lazy import lazy_names

if TYPE_CHECKING:
    from revstore.common import native, open_file_limit
    from revstore.common.ciphers import DEFAULT_CIPHERS, openssl_ciphers
    from revstore.common.closing import Closing
    from revstore.common.damage import ADVICE, damaged
    from revstore.common.detached import read_file, run_detached, wait_for_files
    from revstore.common.disk_space import check_room_for_copy
    from revstore.common.durations import (
        NANOSECONDS,
        format_duration,
        format_seconds,
        parse_duration,
        parse_seconds,
    )
    from revstore.common.extras import import_x509, install_hint
    from revstore.common.file_kinds import (
        TEXT_KIND,
        UNKNOWN_KIND,
        content_kind,
        file_kind,
        wrong_kind,
    )
    from revstore.common.gil import CHUNK_ITEMS, chunks, pause_if_due, use_long_pauses
    from revstore.common.histogram import DISK_BOUNDS_S, NETWORK_BOUNDS_S, Histogram
    from revstore.common.kernels import Kernel
    from revstore.common.logs import get as get_logger
    from revstore.common.native_faults import Fault, catch_faults
    from revstore.common.paths import absolute_path
    from revstore.common.platform import (
        free_in_background,
        make_durable,
        remove_file,
        reserve,
        sync_directory,
        sync_file,
    )
    from revstore.common.quantities import (
        format_decimal_size,
        parse_boolean,
        parse_whole_seconds,
    )
    from revstore.common.resolver import (
        lookup,
        normalize_ip,
        resolve_all,
        reverse_lookup,
    )
    from revstore.common.steps import advance
    from revstore.common.suggest import did_you_mean
    from revstore.common.terminal import escape, unescape
    from revstore.common.text_files import detect_encoding, lookalike_hint, read_text
    from revstore.common.url_secrets import SplitUrl, split_url
    from revstore.common.urls import UNIX_SCHEMES, socket_path
    from revstore.common.witness import (
        WITNESS_BYTES,
        WITNESS_NAME,
        decode_witness,
        encode_witness,
    )

__all__ = [
    "ADVICE", "CHUNK_ITEMS", "DEFAULT_CIPHERS", "DISK_BOUNDS_S", "NANOSECONDS",
    "NETWORK_BOUNDS_S", "TEXT_KIND", "UNIX_SCHEMES", "UNKNOWN_KIND", "WITNESS_BYTES",
    "WITNESS_NAME", "Closing", "Fault", "Histogram", "Kernel",
    "SplitUrl", "absolute_path", "advance", "catch_faults", "check_room_for_copy",
    "chunks", "content_kind", "damaged", "decode_witness", "detect_encoding",
    "did_you_mean", "encode_witness", "escape", "file_kind", "format_decimal_size",
    "format_duration", "format_seconds", "free_in_background", "get_logger",
    "import_x509", "install_hint", "lookalike_hint", "lookup", "make_durable", "native",
    "normalize_ip", "open_file_limit", "openssl_ciphers", "parse_boolean",
    "parse_duration", "parse_seconds", "parse_whole_seconds", "pause_if_due",
    "read_file", "read_text", "remove_file", "reserve", "resolve_all", "reverse_lookup",
    "run_detached", "socket_path", "split_url", "sync_directory", "sync_file",
    "unescape", "use_long_pauses", "wait_for_files", "wrong_kind",
]  # fmt: skip

__getattr__, __dir__ = lazy_names(
    __name__,
    {
        "common.ciphers": "DEFAULT_CIPHERS openssl_ciphers",
        "common.closing": "Closing",
        "common.damage": "ADVICE damaged",
        "common.detached": "read_file run_detached wait_for_files",
        "common.disk_space": "check_room_for_copy",
        "common.durations": "NANOSECONDS format_duration format_seconds"
        " parse_duration parse_seconds",
        "common.extras": "import_x509 install_hint",
        "common.file_kinds": "TEXT_KIND UNKNOWN_KIND content_kind file_kind wrong_kind",
        "common.gil": "CHUNK_ITEMS chunks pause_if_due use_long_pauses",
        "common.histogram": "DISK_BOUNDS_S NETWORK_BOUNDS_S Histogram",
        "common.kernels": "Kernel",
        "common.logs": "get_logger=get",
        "common.native": "native=",
        "common.native_faults": "Fault catch_faults",
        "common.open_file_limit": "open_file_limit=",
        "common.paths": "absolute_path",
        "common.platform": "free_in_background make_durable remove_file"
        " reserve sync_directory sync_file",
        "common.quantities": "format_decimal_size parse_boolean parse_whole_seconds",
        "common.resolver": "lookup normalize_ip resolve_all reverse_lookup",
        "common.steps": "advance",
        "common.suggest": "did_you_mean",
        "common.terminal": "escape unescape",
        "common.text_files": "detect_encoding lookalike_hint read_text",
        "common.url_secrets": "SplitUrl split_url",
        "common.urls": "UNIX_SCHEMES socket_path",
        "common.witness": "WITNESS_BYTES WITNESS_NAME decode_witness encode_witness",
    },
)
