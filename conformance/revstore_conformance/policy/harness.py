"""Asks a policy about writes, as a member would.

The suite cannot know a policy's rule. So it makes varied writes under the policy's
prefixes, and compares the verdicts with each other.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random

from revstore.interfaces.policy import (
    DeleteOperation,
    Policy,
    PrefixSize,
    PutOperation,
    Refusal,
    StoreReader,
    WriteRequest,
)
from revstore_conformance.failures import ClauseError
from revstore_conformance.harness import PluginUnderTest

USERS = ("", "root", "ann", "a/b \xe9")
NAMES = (b"a", b"b/c", b"ann/x", b"", b"/", b"\0", b"\xff\xfe", b"A B\n", b"k" * 400)
VALUES = (
    *(b"{}", b'{"name": "a", "port": 1}', b"[]", b"null", b"1", b'"text"', b"text"),
    *(
        b"",
        b"\0",
        b"\xff\xfe",
        b'"\xff"',
        b"{",
        b"[" * 5000,
        b"9" * 5000,
        b"v" * 70_000,
    ),
)
PREFIXES_MAX = 3


class EmptyStore(StoreReader):
    """A store without keys, for one write."""

    def __init__(self, policy: Policy, write: WriteRequest) -> None:
        self._policy = policy
        # Of two puts of one key, the larger counts.
        puts = sorted(write.puts, key=lambda put: len(put.value))
        self._sizes = {put.key: len(put.key) + len(put.value) for put in puts}

    def get(self, key: bytes) -> bytes | None:
        _require_bytes(key)
        return None

    def items(
        self, prefix: bytes, limit: int, start: bytes = b""
    ) -> list[tuple[bytes, bytes]]:
        _require_bytes(prefix, start)
        return []

    def added(self) -> Mapping[bytes, PrefixSize]:
        sizes = {prefix: self.size_after(prefix) for prefix in self._policy.prefixes}
        return {prefix: size for prefix, size in sizes.items() if size.keys}

    def size_after(self, prefix: bytes) -> PrefixSize:
        if not self._policy.measures or prefix not in self._policy.prefixes:
            expected = "measures = True, and the prefix among its prefixes"
            raise ClauseError(f"the size of {prefix!r} was read", expected, "O-01")
        sizes = [size for key, size in self._sizes.items() if key.startswith(prefix)]
        return PrefixSize(len(sizes), sum(sizes))


class PolicyHarness(PluginUnderTest):
    hang_clause = "O-03"

    def open(self) -> Policy:
        """Return a new instance, which the caller closes."""
        policy: Policy = self.instantiate()
        return policy

    def writes(self, policy: Policy) -> list[WriteRequest]:
        """Return writes of one operation each, in an order that the seed decides."""
        random = Random(self.seed)
        writes = []
        for prefix in list(policy.prefixes)[:PREFIXES_MAX]:
            for key in filter(None, (prefix + name for name in NAMES)):
                for value in VALUES:
                    put = PutOperation(key, value, random.choice((0, 0, 7)))
                    writes.append(WriteRequest(random.choice(USERS), puts=[put]))
                for end in (b"", key + b"\xff", b"\0"):
                    delete = DeleteOperation(key, end)
                    writes.append(WriteRequest(random.choice(USERS), deletes=[delete]))
        random.shuffle(writes)
        return writes


def ask(policy: Policy, write: WriteRequest) -> str | None:
    """Return the reason for a refusal, or None if the write is accepted."""
    try:
        result: object = policy.check(write, EmptyStore(policy, write))
    except Refusal as refusal:
        return str(refusal)
    except Exception as error:
        error.add_note(f"for {describe(write)}")
        raise
    if result is not None:
        raise ClauseError(f"check returned {result!r}", "None, or Refusal", "O-01")
    return None


def describe(write: WriteRequest) -> str:
    operations: Sequence[object] = [*write.puts, *write.deletes]
    shown = ", ".join(repr(operation)[:120] for operation in operations[:3])
    return f"the write of user {write.user!r} with {shown}"


def _require_bytes(*keys: object) -> None:
    for key in keys:
        if not isinstance(key, bytes):
            raise ClauseError(f"the store was asked for {key!r}", "bytes", "O-01")
