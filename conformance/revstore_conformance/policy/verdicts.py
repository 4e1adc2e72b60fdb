"""Checks of a policy's verdicts."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import closing

from msgspec.structs import replace

from revstore.interfaces.policy import TIMEOUT_S, Policy, PutOperation, WriteRequest
from revstore_conformance.failures import ClauseError
from revstore_conformance.policy.harness import PolicyHarness, ask, describe

PUTS_MAX = 128
REQUEST_BYTES_MAX = 1_500_000
"""A member's default limits."""
TIMING_ATTEMPTS = 3
"""The best one counts, because the machine may be busy."""


def check_declarations(harness: PolicyHarness) -> None:
    """O-06: ``prefixes`` is a sequence of bytes, and an unused policy closes."""
    with closing(harness.open()) as policy:
        prefixes: object = policy.prefixes
        if not isinstance(prefixes, Sequence) or set(map(type, prefixes)) != {bytes}:
            raise ClauseError(f"prefixes is {prefixes!r}", "a sequence of bytes")


def check_any_bytes(harness: PolicyHarness) -> None:
    """O-01: Every write is accepted or refused, whatever its keys and values are."""
    with closing(harness.open()) as policy:
        writes = harness.writes(policy)
        for write in writes:
            ask(policy, write)
        puts = [put for write in writes for put in write.puts]
        deletes = [delete for write in writes for delete in write.deletes]
        # The two branches of a transaction may put the same key.
        ask(policy, WriteRequest("ann", [*puts[:5], *puts[:5]], deletes[:5]))


def check_reasons(harness: PolicyHarness) -> None:
    """O-02: Every refusal has a reason."""
    with closing(harness.open()) as policy:
        for write in harness.writes(policy):
            if (reason := ask(policy, write)) is not None and not reason.strip():
                raise ClauseError(f"no reason for {describe(write)}")


def check_largest_writes(harness: PolicyHarness) -> None:
    """O-03: The widest transaction and the largest value are decided in time."""
    with closing(harness.open()) as policy:
        accepted, refused = _sort_puts(harness, policy)
        sample = min(accepted or refused, key=lambda write: len(write.puts[0].value))
        put = sample.puts[0]
        wide = [replace(put, key=put.key + b"%d" % n) for n in range(PUTS_MAX)]
        large = [PutOperation(put.key, b'"%s"' % (b"v" * REQUEST_BYTES_MAX))]
        for puts in (wide, large):
            write = replace(sample, puts=puts)
            if all(_is_late(policy, write) for _ in range(TIMING_ATTEMPTS)):
                found = f"{len(puts)} puts took more than {TIMEOUT_S} s"
                raise ClauseError(found)


def check_repeated_writes(harness: PolicyHarness) -> None:
    """O-04: Neither a repetition nor another order changes a verdict."""
    with closing(harness.open()) as policy, closing(harness.open()) as other:
        writes = harness.writes(policy)
        first = [ask(policy, write) is None for write in writes]
        for instance in (policy, other):
            for write, was_accepted in reversed(list(zip(writes, first, strict=True))):
                if (ask(instance, write) is None) != was_accepted:
                    raise ClauseError(f"two verdicts for {describe(write)}")


def check_every_put(harness: PolicyHarness) -> None:
    """O-05: A put that is refused alone is refused before, among and after others."""
    with closing(harness.open()) as policy:
        accepted, refused = _sort_puts(harness, policy)
        for write in refused:
            (put,) = write.puts
            others = [each.puts[0] for each in accepted if each.user == write.user]
            before, after = others[:1], others[-1:]
            for puts in ([put, *after], [*before, put, *after], [*before, put]):
                if ask(policy, mixed := replace(write, puts=puts)) is None:
                    found = f"accepted {describe(mixed)}"
                    raise ClauseError(found, f"a refusal, as for {put.key!r} alone")


def _sort_puts(
    harness: PolicyHarness, policy: Policy
) -> tuple[list[WriteRequest], list[WriteRequest]]:
    """Return the writes of one put that are accepted, and those that are refused."""
    accepted: list[WriteRequest] = []
    refused: list[WriteRequest] = []
    for write in harness.writes(policy):
        if write.puts:
            (accepted if ask(policy, write) is None else refused).append(write)
    return accepted, refused


def _is_late(policy: Policy, write: WriteRequest) -> bool:
    started_at = time.monotonic()
    ask(policy, write)
    return time.monotonic() - started_at > TIMEOUT_S
