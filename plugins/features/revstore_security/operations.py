"""The methods that act on the whole store or cluster, and what the log shows of them."""

from __future__ import annotations

from typing import Any

from revstore.proto.rpc_pb2 import MemberAddResponse
from revstore_replica.serving.request_text import show_name

SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
DOWNLOAD = "began to download a snapshot"
OPERATIONS = {
    "/etcdserverpb.KV/Compact": "requested a compaction",
    "/etcdserverpb.Maintenance/Defragment": "requested a defragmentation",
    "/etcdserverpb.Cluster/MemberAdd": "requested a new member",
    "/etcdserverpb.Cluster/MemberRemove": "requested the removal of a member",
    "/etcdserverpb.Cluster/MemberUpdate": "requested new peer URLs for a member",
    "/etcdserverpb.Cluster/MemberPromote": "requested the promotion of a member",
}
"""By path, the message for a call that has succeeded."""


def operation_fields(
    method: str, request: Any, response: bytes | None
) -> dict[str, str]:
    """Return the revision or the member that a call names, as printable text."""
    fields = {}
    if method == "Compact":
        fields["revision"] = f"{request.revision}"
    elif method == "MemberAdd":
        if response is not None:
            fields["member"] = f"{MemberAddResponse.FromString(response).member.ID:x}"
    elif method != "Defragment":
        fields["member"] = f"{request.ID:x}"
    # URLs that were refused may have a password.
    if method in ("MemberAdd", "MemberUpdate") and response is not None:
        fields["peer-urls"] = show_name(",".join(request.peerURLs))
    return fields
