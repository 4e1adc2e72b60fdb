"""The backend harness, and helpers shared by the backend checks."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from revstore.interfaces.backend import Backend, Durability, Pair, Snapshot, WriteBatch
from revstore_conformance.failures import expect_error
from revstore_conformance.first_look import look_at_backend
from revstore_conformance.harness import Check, PluginUnderTest

KEYSPACES = ("alpha", "beta", "gamma")
"""Helpers that take no keyspace argument use the first keyspace."""
MIB = 1024 * 1024

Calls = dict[str, Callable[[], object]]


class BackendHarness(PluginUnderTest):
    hang_clause = "B-19"

    def prepare(self) -> None:
        self.take_first_look(look_at_backend)

    def open(self, directory: Path, keyspaces: tuple[str, ...] = KEYSPACES) -> Backend:
        """Open a store, which the harness closes if the check does not."""
        backend: Backend = self.instantiate(directory, keyspaces)
        self._cleanups.append(backend.close)
        return backend

    def open_unmanaged(self, directory: Path) -> Backend:
        """Open a store without keeping a reference, which would look like a leak."""
        backend: Backend = self.instantiate(directory, KEYSPACES)
        return backend

    def perform(self, check: Check) -> None:
        """Pass the check an empty ``backend``, this ``harness``, or both."""
        parameters = inspect.signature(check).parameters
        arguments = [self] if "harness" in parameters else []
        if "backend" in parameters:
            with closing(self.open(self.new_directory())) as backend:
                check(backend, *arguments)
        else:
            check(self)


def write(
    backend: Backend,
    puts: Iterable[Pair] = (),
    deletes: Iterable[bytes] = (),
    delete_ranges: Iterable[tuple[bytes, bytes | None]] = (),
    keyspaces: Iterable[str] = KEYSPACES[:1],
    durability: Durability = Durability.VOLATILE,
) -> None:
    """Write one batch that makes the same changes to each of ``keyspaces``."""
    batch = WriteBatch()
    for changes in map(batch.keyspace, keyspaces):
        changes.puts += puts
        changes.deletes += deletes
        changes.delete_ranges += delete_ranges
    backend.write(batch, durability)


def write_pairs(
    backend: Backend,
    keyspace: str,
    pairs: list[Pair],
    durability: Durability = Durability.VOLATILE,
) -> None:
    write(backend, pairs, keyspaces=[keyspace], durability=durability)


def numbered_rows(count: int, value: bytes = b"v") -> list[Pair]:
    return [(b"%04d" % number, value) for number in range(count)]


def in_range(pairs: Iterable[Pair], lo: bytes, hi: bytes | None) -> list[Pair]:
    """Return what a scan over ``pairs`` should yield."""
    return sorted((k, v) for k, v in pairs if lo <= k and (hi is None or k < hi))


def flatten(chunks: Iterable[list[Pair]]) -> list[Pair]:
    return [pair for chunk in chunks for pair in chunk]


def read_all(
    view: Snapshot, keyspace: str, lo: bytes = b"", hi: bytes | None = None, **kw: Any
) -> list[Pair]:
    return flatten(view.scan(keyspace, lo, hi, **kw))


def contents(
    backend: Backend, keyspaces: tuple[str, ...] = KEYSPACES
) -> dict[str, list[Pair]]:
    with backend.snapshot() as snapshot:
        return {name: read_all(snapshot, name) for name in keyspaces}


def read_calls(snapshot: Snapshot, keyspace: str = "alpha") -> Calls:
    return {
        "get": lambda: snapshot.get(keyspace, b"0001"),
        "get_many": lambda: snapshot.get_many(keyspace, [b"0001"]),
        "count": lambda: snapshot.count(keyspace, b"", None),
        "scan": lambda: read_all(snapshot, keyspace),
        "a reverse scan": lambda: read_all(snapshot, keyspace, reverse=True),
    }


def write_calls(backend: Backend) -> Calls:
    """Return the calls that a poisoned backend must reject."""
    put = partial(write, backend, [(b"k", b"v")])
    return {"write": put, "sync": backend.sync, "snapshot": backend.snapshot}


def expect_errors(kind: type[Exception], **calls: Callable[[], object]) -> list[str]:
    return [expect_error(kind, call, name) for name, call in calls.items()]
