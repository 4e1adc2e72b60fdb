"""Checks that run once the cluster has recovered. Each raises Violation on failure."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product

from revstore_member.state.mvcc.tables import ALARM, CLUSTER, LEASE, LEASE_KEY
from revstore_sim.journal import Journal
from revstore_sim.linearizability import Operation, check, partitions
from revstore_sim.node import Node
from revstore_sim.world import World

ACKNOWLEDGED = "acknowledged writes"
REVISIONS = "monotonic revisions"


def check_members_agree(world: World, members: Sequence[Node]) -> None:
    """HashKV and the system keyspaces match on all members."""

    def state(node: Node) -> dict[str, object]:
        store, keyspaces = node.replica.store, (CLUSTER, LEASE, LEASE_KEY, ALARM)
        return {"hash": store.hash_kv(), **{k: store.system.scan(k) for k in keyspaces}}

    expected = state(members[0])
    for node in members[1:]:
        world.counters["checked: hashes compared"] += 1
        for name, actual in state(node).items():
            if actual != expected[name]:
                message = f"{members[0].name} and {node.name} differ in {name}"
                world.fail(
                    "member consistency", f"{message}: {expected[name]} != {actual}"
                )


def check_acknowledged_writes(
    world: World, journal: Journal, operations: Sequence[Operation]
) -> None:
    """Every acknowledged put is present at its revision."""
    for operation in operations:
        for action in operation.executed:
            if operation.known and action.kind == "put":
                world.counters["checked: acknowledged writes"] += 1
                change = journal.latest_change(action.key, operation.revision)
                expected = operation.revision, action.value
                if change is None or (change.revision, change.value()) != expected:
                    world.fail(ACKNOWLEDGED, f"lost write:\n  {operation.text()}")


def check_final_values(world: World, journal: Journal, members: Sequence[Node]) -> None:
    """Every member ends up with the latest value of each key."""
    for node, (key, changes) in product(members, journal.by_key.items()):
        row, last = node.replica.store.get(key), changes[-1]
        if row != (None if last.deleted else last.row):
            world.fail(ACKNOWLEDGED, f"{node.name} has {row!r} after {last}")


def check_revisions(
    world: World, journal: Journal, operations: Sequence[Operation]
) -> None:
    """Revisions never decrease over time, and each read matches its revision."""
    known = [operation for operation in operations if operation.known]
    ended = sorted(known, key=lambda operation: operation.end)
    newest: Operation | None = None
    position = 0
    for operation in sorted(known, key=lambda operation: operation.begin):
        while position < len(ended) and ended[position].end < operation.begin:
            if newest is None or ended[position].revision > newest.revision:
                newest = ended[position]
            position += 1
        if newest is None:
            continue
        world.counters["checked: revisions in order"] += 1
        if operation.revision < newest.revision:
            text = f"a later operation got an older revision:\n  {newest.text()}"
            world.fail(REVISIONS, f"{text}\n  {operation.text()}")
    for operation in known:
        if any(action.kind != "get" for action in operation.then):
            continue
        for action, value in zip(operation.then, operation.seen, strict=True):
            change = journal.latest_change(action.key, operation.revision)
            if (None if change is None else change.value()) != value:
                text = "a read returned data from a different revision"
                world.fail(REVISIONS, f"{text}:\n  {operation.text()}")


def check_linearizability(world: World, operations: Sequence[Operation]) -> None:
    for group in partitions(operations):
        world.counters["checked: operations"] += len(group)
        verdict = check(group)
        if not verdict.decided:
            world.counters["key groups left undecided"] += 1
        if not verdict.linearizable:
            world.fail("linearizability", verdict.text)


def check_applied_at_most_once(world: World, journal: Journal) -> None:
    """Clients write each value only once, so a repeat means a call ran twice."""
    for key, changes in journal.by_key.items():
        if not key.startswith(b"k/"):
            continue
        written: dict[bytes, int] = {}
        for change in changes:
            value = change.value()
            if value is None:
                continue
            if value in written:
                revisions = f"{written[value]} and {change.revision}"
                text = f"{value!r} was written to {key!r} at revisions {revisions}"
                world.fail("at-most-once writes", text)
            written[value] = change.revision
            world.counters["checked: values written once"] += 1
