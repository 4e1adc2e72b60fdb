"""Observes real members over HTTP, which also works while they are being repaired."""

from __future__ import annotations

import json
import re
import time
from base64 import b64decode, b64encode
from http.client import HTTPConnection, HTTPException
from typing import Any

from tests.support.cluster import Cluster, MemberProcess
from tests.support.process import wait_for

PATIENCE_S = 120.0
POLL_S = 0.05


def request(member: MemberProcess, path: str, body: Any = None) -> tuple[int, str]:
    """Return a response's status and text; the status is 0 if there is none."""
    assert member.returncode is None, (member.returncode, member.run_log_text[-3000:])
    connection = HTTPConnection(member.host, 2379, timeout=20)
    try:
        method, data = ("GET", None) if body is None else ("POST", json.dumps(body))
        connection.request(method, path, data)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, HTTPException):
        return 0, ""
    finally:
        connection.close()


def call(member: MemberProcess, path: str, **fields: Any) -> Any:
    """Make a gateway call; return its response, or None if it fails."""
    status, text = request(member, f"/v3/{path}", fields)
    return json.loads(text) if status == 200 else None


def until(condition: Any, what: str) -> Any:
    """Like ``wait_for``, but for conditions that cost the members CPU time."""
    return wait_for(condition, what, PATIENCE_S, POLL_S)


def put(member: MemberProcess, pairs: dict[bytes, bytes]) -> None:
    """Write the pairs in one transaction, retrying until it is acknowledged."""
    puts = [
        {"request_put": {"key": _text(key), "value": _text(value)}}
        for key, value in pairs.items()
    ]
    until(lambda: call(member, "kv/txn", success=puts), "a write")


def compact(member: MemberProcess) -> None:
    """Discard the history, retrying until that is acknowledged or found to be done."""
    header = until(lambda: call(member, "kv/range", key="AA=="), "a read")["header"]
    body = {"revision": header["revision"]}

    def is_done() -> bool:
        status, text = request(member, "/v3/kv/compaction", body)
        return status == 200 or "has been compacted" in text

    until(is_done, "a compaction")


def contents(member: MemberProcess) -> dict[bytes, bytes] | None:
    """Return all keys and values, or None if the member does not serve them."""
    response = call(member, "kv/range", key="AA==", range_end="AA==")
    if response is None:
        return None
    rows = response.get("kvs", [])
    return {b64decode(row["key"]): b64decode(row.get("value", "")) for row in rows}


def metric(member: MemberProcess, name: str) -> float:
    """Return a metric's value, or 0 if it is not exported now."""
    match = re.search(rf"^{name} (\S+)$", request(member, "/metrics")[1], re.MULTILINE)
    return float(match[1]) if match else 0.0


def wait_until_verified(member: MemberProcess, *, is_new: bool = False) -> None:
    """Wait until a member has scrubbed all its data from now on, and is healthy.

    With ``is_new``, any scrub since the process started counts.
    """
    name = "revstore_scrub_last_completed_timestamp_seconds"
    now = 0.0 if is_new else time.time()
    for _ in range(1 if is_new else 2):  # The first scrub may have begun earlier.
        until(
            lambda since=now: metric(member, name) > since, f"a scrub of {member.name}"
        )
        now = max(now, metric(member, name))
    until(lambda: request(member, "/health")[0] == 200, f"{member.name} healthy")


def assert_consistent(cluster: Cluster, expected: dict[bytes, bytes]) -> None:
    """Check that every member has the expected data and the same hash."""
    members = cluster.members.values()
    for member in members:
        assert until(lambda m=member: contents(m), "a read") == expected, member.name
    revision = until(lambda: call(member, "kv/range", key="AA=="), "a read")["header"]
    hashes = {
        until(
            lambda m=member: call(
                m, "maintenance/hashkv", revision=revision["revision"]
            ),
            "a hash",
        )["hash"]
        for member in members
    }
    assert len(hashes) == 1
    assert "alarms" not in until(lambda: call(member, "maintenance/alarm"), "alarms")


def _text(data: bytes) -> str:
    return b64encode(data).decode()
