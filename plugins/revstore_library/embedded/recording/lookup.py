"""The question that a recorded process asks the member, in whichever process it runs."""

from __future__ import annotations

import msgspec
from google.protobuf.wrappers_pb2 import BytesValue

from revstore.proto import rpc_pb2
from revstore_member.api.recording.samples import (
    KeyFacts,
    StoreFacts,
    key_facts,
    store_facts,
)
from revstore_member.replica.replica import Replica

Facts = tuple[StoreFacts, KeyFacts | None]


def look_up(replica: Replica, request: rpc_pb2.RangeRequest) -> Facts:
    """Describe the store, and the key that was written at the revision, if any."""
    key, revision = request.key, request.revision
    return store_facts(replica), key_facts(replica, key, revision) if revision else None


def encode_facts(facts: Facts) -> bytes:
    return BytesValue(value=msgspec.json.encode(facts)).SerializeToString()


def decode_facts(response: BytesValue) -> Facts:
    return msgspec.json.decode(response.value, type=Facts)
