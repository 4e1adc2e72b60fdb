"""Notices that the key of a lock or a job was deleted, which no renewal reports."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress

from revstore.errors import RevstoreError
from revstore.proto import rpc_pb2
from revstore_library.client.caller import Caller, CallOptions
from revstore_library.client.watch import StreamFeed, WatchStream
from revstore_library.store import calls
from revstore_library.store.known_leases import Claim
from revstore_library.store.methods import RANGE
from revstore_library.store.values import WatchBatch, WatchCanceled, make_pair

FIRST_CHECK_S = 0.25
"""Most claims end sooner, and then cost no request."""
RETRY_S = 1.0
"""The key is read this often while it cannot be watched, as under a user's limit."""


async def wait_until_gone(claim: Claim, caller: Caller, stream: WatchStream) -> None:
    """Return once a linearizable read has not found the claim."""
    await asyncio.sleep(FIRST_CHECK_S)
    read = rpc_pb2.RangeRequest(key=claim.key)
    while True:
        # An error proves nothing, and the renewals report a lasting outage.
        with suppress(RevstoreError):
            response = await caller.call(RANGE, read, CallOptions())
            if not claim.matches(make_pair(response.kvs[0]) if response.kvs else None):
                return
            await _wait_for_change(stream, claim.key, response.header.revision)
            continue
        await asyncio.sleep(RETRY_S)


async def _wait_for_change(stream: WatchStream, key: bytes, revision: int) -> None:
    """Raises WatchCanceled or another RevstoreError if the key cannot be watched."""
    request = calls.watch((key, b""), revision + 1)
    with closing(StreamFeed(stream, request, revision, None)) as feed:
        taken = 0
        while items := await feed.read(taken, None):
            taken += len(items)
            if isinstance(items[-1], WatchCanceled):
                raise items[-1]
            if any(isinstance(item, WatchBatch) and item.events for item in items):
                return
