"""etcdctl's ``simple`` output, where it differs from the default ``text``.

Scripts parse these lines, so they match etcdctl 3.7 column by column.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from revstore import prefix_end
from revstore.client import Member, Permission
from revstore.interfaces.plugin_tools import (
    NANOSECONDS,
    format_decimal_size,
    format_duration,
)
from revstore.proto import rpc_pb2
from revstore_commands.ctl.commands.session import display

_OPEN_END = b"\x00"


def row(*cells: object) -> str:
    """Join cells with commas; booleans are spelled as in Go."""
    return display(
        ", ".join(str(c).lower() if type(c) is bool else str(c) for c in cells)
    )


def elapsed(seconds: float) -> str:
    """Format a measured time."""
    return format_duration(round(seconds * NANOSECONDS))


def member(item: Member) -> str:
    """Return a line of ``member list``."""
    return row(
        f"{item.id:x}",
        "started" if item.name else "unstarted",
        item.name,
        ",".join(item.peer_urls),
        ",".join(item.client_urls),
        item.is_learner,
    )


def status(url: str, response: rpc_pb2.StatusResponse) -> str:
    """Return a line of ``endpoint status``."""
    total, in_use = response.dbSize, response.dbSizeInUse
    return row(
        url,
        f"{response.header.member_id:x}",
        response.version,
        response.storageVersion,
        format_decimal_size(total),
        format_decimal_size(in_use),
        f"{100 - in_use * 100 // total if total else 0}%",
        format_decimal_size(response.dbSizeQuota),
        response.leader == response.header.member_id,
        response.isLearner,
        response.raftTerm,
        response.raftIndex,
        response.raftAppliedIndex,
        ", ".join(response.errors),
        response.downgradeInfo.targetVersion,
        response.downgradeInfo.enabled,
    )


def role(name: str, permissions: Sequence[Permission]) -> Iterator[str]:
    """Yield the lines of ``role get``."""
    yield f"Role {name}"
    for kind in ("read", "write"):
        yield f"KV {kind.title()}:"
        for permission in permissions:
            if kind in permission.kind.lower():
                key, end = permission.key, permission.end
                is_prefix = key and end == prefix_end(key)
                suffix = f" (prefix {display(key)})" if is_prefix else ""
                yield f"\t{key_range(key, end)}{suffix}"


def key_range(key: bytes, end: bytes) -> str:
    """Format a key, or a half-open range."""
    if not end:
        return display(key)
    return (
        f"[{display(key)}, {'<open ended>' if end == _OPEN_END else display(end) + ')'}"
    )
