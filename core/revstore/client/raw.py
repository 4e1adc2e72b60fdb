"""etcd's calls without the client's conveniences, for tools that stream or page.

``connection_of(client)`` gives a client's ``Caller``, which picks an endpoint, logs in
and retries. A ``Method`` names a call, and a ``Span`` is its key and range end.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from revstore.lazy import lazy_names

if TYPE_CHECKING:
    from revstore_client.aio import connection_of, open_client
    from revstore_client.caller import Caller, CallOptions
    from revstore_client.endpoints import (
        parse_endpoints,
        preferred_urls,
        shared_endpoint,
    )
    from revstore_client.pool import cancel_all
    from revstore_client.progress import PROBE_REVISION
    from revstore_client.retry import TOKEN_ERRORS
    from revstore_client.values import decode_status
    from revstore_library.api_errors import typed_error
    from revstore_library.arguments import (
        ALL,
        INT64_MAX,
        Span,
        deadline_after,
        make_span,
        time_left,
        to_number,
    )
    from revstore_library.arrow import pairs_table
    from revstore_library.calls import TARGET_PAGE_BYTES
    from revstore_library.calls import count as count_call
    from revstore_library.calls import latest_revision as latest_revision_call
    from revstore_library.methods import (
        MEMBER_LIST,
        RANGE,
        STATUS,
        TIME_TO_LIVE,
        WATCH,
        Method,
        Response,
        RetryPolicy,
    )
    from revstore_library.values import cancel_reason, make_pair, to_key
    from revstore_server.config.formats import TLS_SCHEMES

__all__ = [
    "ALL", "INT64_MAX", "MEMBER_LIST", "PROBE_REVISION", "RANGE", "STATUS",
    "TARGET_PAGE_BYTES", "TIME_TO_LIVE", "TLS_SCHEMES", "TOKEN_ERRORS", "WATCH",
    "CallOptions", "Caller", "Method", "Response", "RetryPolicy", "Span", "cancel_all",
    "cancel_reason", "connection_of", "count_call", "deadline_after", "decode_status",
    "latest_revision_call", "make_pair", "make_span", "open_client", "pairs_table",
    "parse_endpoints", "preferred_urls", "shared_endpoint", "time_left", "to_key", "to_number",
    "typed_error",
]  # fmt: skip

__getattr__, __dir__ = lazy_names(
    __name__,
    {
        "client.aio": "connection_of open_client",
        "client.caller": "CallOptions Caller",
        "client.endpoints": "parse_endpoints preferred_urls shared_endpoint",
        "client.pool": "cancel_all",
        "client.progress": "PROBE_REVISION",
        "client.retry": "TOKEN_ERRORS",
        "client.values": "decode_status",
        "config.formats": "TLS_SCHEMES",
        "library.api_errors": "typed_error",
        "library.arguments": "ALL INT64_MAX Span deadline_after make_span"
        " time_left to_number",
        "library.arrow": "pairs_table",
        "library.calls": "TARGET_PAGE_BYTES count_call=count"
        " latest_revision_call=latest_revision",
        "library.methods": "MEMBER_LIST RANGE STATUS TIME_TO_LIVE WATCH Method"
        " Response RetryPolicy",
        "library.values": "cancel_reason make_pair to_key",
    },
)
