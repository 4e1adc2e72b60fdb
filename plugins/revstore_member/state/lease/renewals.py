"""The messages of lease renewals."""

from __future__ import annotations

from collections.abc import Sequence

from revstore.proto.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from revstore_member.state.requests import parse


def read_requests(messages: Sequence[bytes]) -> list[int]:
    """Return each request's lease ID. Raises: ApiError if one is malformed."""
    return [parse(LeaseKeepAliveRequest.FromString, each).ID for each in messages]


def write_responses(
    header: bytes, lease_ids: Sequence[int], ttls: Sequence[int]
) -> list[bytes]:
    """Return a response for each TTL; there may be more IDs."""
    # Reused, because creating a message takes longer than the renewal.
    response = LeaseKeepAliveResponse()
    messages = []
    for response.ID, response.TTL in zip(lease_ids, ttls, strict=False):
        messages.append(header + response.SerializeToString())
    return messages
