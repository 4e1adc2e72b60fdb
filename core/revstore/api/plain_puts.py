"""Proposes and answers plain puts in groups, without protobuf messages.

Invariant: the responses are the same as on the ordinary path, which also handles every
put that might be rejected.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import cast

import msgspec

from revstore.api.messages import reply_callback
from revstore.api.write_cost import PUT_COST
from revstore.interfaces.transport import Call, CallBatch
from revstore.replica.replica import Replica
from revstore.requests import OnApplied, Tag
from revstore.state.apply.put_fast_path import READERS, put_response
from revstore.state.mvcc.write import Put

_TXN = int(Tag.TXN)
_SUCCEEDED = b"\x10\x01"
"""The ``succeeded`` field of a TxnResponse."""


def maybe_propose_puts(
    replica: Replica, tag: int, calls: CallBatch, messages: Sequence[bytes]
) -> bool:
    """Serve Put or Txn calls if they are all plain puts; see ``Method.batch``."""
    if replica.auth.enabled:
        return False
    puts = list(map(READERS[tag], messages))
    # Like etcd, we ignore puts in flight, so checking the largest is enough.
    if not all(puts) or not replica.has_space(PUT_COST + max(map(len, messages))):
        return False
    replies = _Replies(replica, calls, len(puts), tag == _TXN)
    return replica.propose_puts(tag, messages, cast("list[Put]", puts), replies)


class SingleCall(CallBatch):
    """A batch of one call."""

    __slots__ = ("_call",)

    def __init__(self, call: Call) -> None:
        self._call = call

    def metadata(self) -> Mapping[str, str]:
        return self._call.metadata()

    def reply(self, messages: Sequence[bytes]) -> None:
        self._call.reply(messages[0])

    def split(self) -> Sequence[Call]:
        return (self._call,)


class _Replies(msgspec.Struct):
    """Implements ``PutReplies``."""

    replica: Replica
    calls: CallBatch
    count: int
    in_txn: bool

    def succeed(self, first_revision: int) -> None:
        responses = self.replica.consecutive_headers(first_revision, self.count)
        if self.in_txn:
            responses = [
                header + _SUCCEEDED + put_response(revision)
                for revision, header in enumerate(responses, first_revision)
            ]
        self.calls.reply(responses)

    def split(self) -> list[OnApplied]:
        return [reply_callback(self.replica, call) for call in self.calls.split()]
