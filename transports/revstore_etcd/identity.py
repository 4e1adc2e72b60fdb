"""Headers that identify the sender of a request (rafthttp/util.go)."""

from __future__ import annotations

import re
from collections.abc import Mapping

from revstore.interfaces.peers import REMOVED, PeerOptions
from revstore.version import ETCD_API_VERSION

CLUSTER, SENDER, ADDRESSEE = "X-Etcd-Cluster-ID", "X-Server-From", "X-Raft-To"
VERSION, OLDEST = "X-Server-Version", "X-Min-Cluster-Version"
URLS = "X-PeerURLs"

OLDEST_VERSION = "3.0.0"
INCOMPATIBLE = "incompatible version"
OTHER_CLUSTER = "cluster ID mismatch"


def request_headers(options: PeerOptions, to: int) -> dict[str, str]:
    """Return the headers that identify this member."""
    return {
        SENDER: f"{options.member_id:x}",
        VERSION: ETCD_API_VERSION,
        OLDEST: OLDEST_VERSION,
        CLUSTER: f"{options.cluster_id:x}",
        URLS: ",".join(options.advertised_urls),
        ADDRESSEE: f"{to:x}",
    }


def read_id(text: str) -> int:
    """Parse a hexadecimal id; 0 if it is invalid."""
    return int(text, 16) if re.fullmatch(r"[0-9a-fA-F]{1,16}", text) else 0


def reason_of(
    status: int, text: str, headers: Mapping[str, str], options: PeerOptions
) -> str:
    """Return the reason a peer rejected our request."""
    text = text.strip()
    if status == 410 and text == "removed member":
        return REMOVED
    if status == 412 and text == OTHER_CLUSTER:
        return (
            f"cluster id mismatch: the member is of cluster {headers.get(CLUSTER, '')}, "
            f"this one of {options.cluster_id:x}"
        )
    return text


def is_compatible(headers: Mapping[str, str]) -> bool:
    """Return True if the sender's version is compatible."""
    oldest = _minor(headers.get(OLDEST, "2.0.0"))
    version = _minor(headers.get(VERSION, "2.0.0"))
    return oldest <= _minor(ETCD_API_VERSION) and version >= _minor(OLDEST_VERSION)


def _minor(version: str) -> tuple[int, int]:
    match = re.match(r"(\d+)\.(\d+)", version)
    return (int(match[1]), int(match[2])) if match else (0, 0)
