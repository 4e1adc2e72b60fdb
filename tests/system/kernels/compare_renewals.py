"""The kernel for renewals reads and writes messages as protobuf does."""

import random

from revstore.common import kernels
from revstore.errors import ApiError
from revstore.proto.rpc_pb2 import LeaseKeepAliveRequest
from revstore_member.replica.serving import leases

BATCHES = 300
LONG_CASES = 1_000_000


def number(rng):
    return rng.choice((1, 1, -1)) * rng.getrandbits(rng.randrange(64))


def damage(rng, request):
    changed = bytearray(request + rng.choice((b"", b"", b"\0", b"\x10\1", request)))
    if changed and rng.random() < 0.7:
        changed[rng.randrange(len(changed))] ^= 1 << rng.randrange(8)
    return bytes(changed[: rng.choice((1, 5, 99, 99))])


def serve(requests, header, ttls):
    try:
        lease_ids = leases.read_renewals(requests)
    except ApiError as error:
        return error.message
    return lease_ids, leases.encode_renewals(header, lease_ids, ttls)


def compare(seed):
    rng = random.Random(seed)
    for _ in range(BATCHES):
        lease_ids = [number(rng) for _ in range(rng.randint(1, 4))]
        requests = [LeaseKeepAliveRequest(ID=n).SerializeToString() for n in lease_ids]
        is_damaged = rng.random() < 0.5
        if is_damaged:
            requests[-1] = damage(rng, requests[-1])
        header = rng.randbytes(rng.choice((0, 30)))
        ttls = [number(rng) for _ in range(rng.randint(0, len(requests)))]
        declined = kernels.declines["renewals", "unusual"]
        compiled = serve(requests, header, ttls)
        assert is_damaged or kernels.declines["renewals", "unusual"] == declined
        with kernels.suspended():
            assert compiled == serve(requests, header, ttls), requests
    return BATCHES
