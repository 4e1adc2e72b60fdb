"""The quotas for prefixes. They are a policy, whose check uses only the contract."""

from __future__ import annotations

import re
from collections.abc import Mapping
from math import inf

from revstore.interfaces.policy import (
    Policy,
    PrefixSize,
    Refusal,
    StoreReader,
    WriteRequest,
)

JOB_ALLOWANCE = {"keys": 1000, "bytes": 256 << 10}
"""A worker must write a claim before it can remove a job. Without this much room beyond
the quota, a queue that has filled its prefix could never be emptied."""

_JOB_RECORD = re.compile(rb".+/(claims|\.parked)/[0-9]{16}(/attempts)?", re.DOTALL)
"""Keys of the library's queues; see ``revstore_library.store.recipes.attempts``."""


class PrefixQuotas(Policy):
    """Refuses a write that adds to a prefix, and leaves it over its quota."""

    measures = True

    def __init__(self, quotas: Mapping[bytes, Mapping[str, int]]) -> None:
        """``quotas`` has the limit on ``keys``, on ``bytes`` or on both, by prefix."""
        self._quotas = quotas
        self.prefixes = tuple(quotas)

    def has_room(self, prefix: bytes, size: PrefixSize) -> bool:
        """Return whether ``check`` lets a prefix grow to this size by any write."""
        limits = self._quotas[prefix]
        has_keys_left = size.keys <= limits.get("keys", inf)
        return has_keys_left and size.bytes <= limits.get("bytes", inf)

    def check(self, write: WriteRequest, store: StoreReader) -> None:
        is_claim = all(_JOB_RECORD.fullmatch(put.key) for put in write.puts)
        for prefix, added in store.added().items():
            for kind, limit in self._quotas[prefix].items():
                if not getattr(added, kind):
                    continue
                amount = getattr(store.size_after(prefix), kind)
                if amount > limit + (JOB_ALLOWANCE[kind] if is_claim else 0):
                    name = prefix.decode(errors="backslashreplace")
                    raise Refusal(
                        f'the prefix "{name}" would hold {amount} {kind}, and its quota '
                        f"is {limit}; delete keys there, or have the quota raised with "
                        "'revstore ctl limit set'"
                    )
