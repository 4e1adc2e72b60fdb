"""Headers that identify the sender of a request (rafthttp/util.go)."""

from __future__ import annotations

import re
from collections.abc import Mapping

from revstore.interfaces.peers import OTHER_CLUSTER, REMOVED, PeerOptions
from revstore.version import CLUSTER_VERSION, ETCD_API_VERSION

CLUSTER, SENDER, RECIPIENT = "X-Etcd-Cluster-ID", "X-Server-From", "X-Raft-To"
VERSION, MIN_VERSION = "X-Server-Version", "X-Min-Cluster-Version"
URLS = "X-PeerURLs"

CLUSTER_MISMATCH = "cluster ID mismatch"


def request_headers(options: PeerOptions, to: int) -> dict[str, str]:
    """Return the headers that identify this member."""
    return {
        SENDER: f"{options.member_id:x}",
        VERSION: ETCD_API_VERSION,
        # An older etcd rejects the request before it reads the message (E-05).
        MIN_VERSION: CLUSTER_VERSION,
        CLUSTER: f"{options.cluster_id:x}",
        URLS: ",".join(options.advertised_urls),
        RECIPIENT: f"{to:x}",
    }


def parse_id(text: str) -> int:
    """Parse a hexadecimal id, returning 0 if it is invalid."""
    return int(text, 16) if re.fullmatch(r"[0-9a-fA-F]{1,16}", text) else 0


def rejection_reason(
    status: int, text: str, headers: Mapping[str, str], options: PeerOptions
) -> str:
    """Return the reason a peer rejected our request."""
    text = text.strip()
    if status == 410 and text == "removed member":
        return REMOVED
    if status == 412 and text == CLUSTER_MISMATCH:
        return (
            f"{OTHER_CLUSTER}: the peer is in cluster {headers.get(CLUSTER, '')}, "
            f"but this member is in {options.cluster_id:x}"
        )
    return text


def is_compatible(headers: Mapping[str, str]) -> bool:
    """Return True if the sender's version is compatible."""
    minimum = _major_minor(headers.get(MIN_VERSION, "2.0.0"))
    version = _major_minor(headers.get(VERSION, "2.0.0"))
    return minimum <= _major_minor(ETCD_API_VERSION) and version >= _major_minor(
        CLUSTER_VERSION
    )


def _major_minor(version: str) -> tuple[int, int]:
    match = re.match(r"(\d+)\.(\d+)", version)
    return (int(match[1]), int(match[2])) if match else (0, 0)
