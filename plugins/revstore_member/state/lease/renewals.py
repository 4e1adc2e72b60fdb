"""The messages of lease renewals."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from revstore.common.kernels import Kernel
from revstore.proto.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from revstore_member.state.requests import parse

if TYPE_CHECKING:
    from revstore_member.state.lease import renewals_kernel

_KERNEL: Kernel[renewals_kernel.Code] = Kernel(
    "revstore_member.state.lease", "renewals"
)


def read_requests(messages: Sequence[bytes]) -> list[int]:
    """Return each request's lease ID. Raises: ApiError if one is malformed.

    Kernel: ``renewals_kernel.read_requests``
    (tests/system/kernels/compare_renewals.py).
    """
    if (code := _KERNEL.code) is not None:
        lease_ids = code.read_requests(messages)
        if not isinstance(lease_ids, str):
            return lease_ids
        _KERNEL.decline(lease_ids)
    return [parse(LeaseKeepAliveRequest.FromString, each).ID for each in messages]


def write_responses(
    header: bytes, lease_ids: Sequence[int], ttls: Sequence[int]
) -> list[bytes]:
    """Return a response for each TTL; there may be more IDs.

    Kernel: ``renewals_kernel.write_responses``
    (tests/system/kernels/compare_renewals.py).
    """
    if (code := _KERNEL.code) is not None:
        return code.write_responses(header, lease_ids, ttls)
    # Reused, because creating a message takes longer than the renewal.
    response = LeaseKeepAliveResponse()
    messages = []
    for lease_id, ttl in zip(lease_ids, ttls, strict=False):
        response.ID = lease_id
        response.TTL = ttl
        messages.append(header + response.SerializeToString())
    return messages
