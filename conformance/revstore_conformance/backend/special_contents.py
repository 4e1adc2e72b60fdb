"""Backend checks with keys, values, names and paths that look special."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import closing
from random import Random

from revstore.interfaces.backend import Backend, Durability, Snapshot, WriteBatch
from revstore_conformance.backend.batches import Contents, after_batch
from revstore_conformance.backend.harness import (
    KEYSPACES,
    BackendHarness,
    contents,
    numbered_rows,
    read_all,
    write,
)
from revstore_conformance.failures import ClauseError
from revstore_conformance.lookalikes import TWINS, lookalikes, unusual_directories
from revstore_conformance.lost_files import copy_as_killed

BOUNDS = 1500
NAMES = ("lease", "lease_key", "leasexkey", "l", "l1", "l10", "meta", "log", "index")
ENGINE_NAMES = ("default", "table", "order", "main", "data", "lock", "format", "rows")


def check_special_keys_and_values(harness: BackendHarness) -> None:
    """B-33: no key or value has a meaning, not even one from the plugin's code or files."""
    sample = harness.new_directory()
    with closing(harness.open(sample)) as backend:
        write(backend, numbered_rows(3, b"value" * 100), deletes=[b"gone"])
    words = lookalikes(harness, backend, sample)
    bounds = Random(harness.seed).sample(words, min(harness.scaled(BOUNDS), len(words)))
    directory = harness.new_directory()
    backend = harness.open(directory)
    level = harness.capabilities.durability_max
    state: Contents = {name: {} for name in KEYSPACES}
    for number, (when, batch) in enumerate(_batches(words)):
        backend.write(batch, level)
        state = after_batch(state, batch)
        _expect_rows(backend, state, words, when)
        if number == 0:
            with backend.snapshot() as view:
                _read_prefixes(view, words, bounds)
        elif harness.subject.quick:
            continue
        if level == Durability.SYNC and not harness.is_remote:
            with closing(harness.open(copy_as_killed(harness, directory))) as copy:
                _expect_rows(copy, state, [], f"{when} and a kill")
        list(backend.compact())
        if harness.capabilities.persistent:
            backend.close()
            backend = harness.open(directory)
        _expect_rows(backend, state, [], f"{when}, a compaction and reopening")
        if harness.capabilities.verify:
            assert backend.verify() == []
        if harness.capabilities.checkpoint and not harness.is_remote:
            backend.checkpoint(target := harness.new_directory() / "copy")
            with closing(harness.open(target)) as copy:
                _expect_rows(copy, state, [], f"in a checkpoint {when}")
    backend.close()


def check_special_keyspace_names(harness: BackendHarness) -> None:
    """B-33: keyspaces stay apart, whatever their names and the order of the names.

    Usual cause: a name is joined to a key without a separator, is not quoted in a
    query, or is replaced by its position.
    """
    names = NAMES + ENGINE_NAMES
    keys = sorted(
        [b"", b"0", b"1", b"_key", b"_key1", b"ease", b"key", b"key_1", b"\xff"]
    )
    expected = {name: [(key, name.encode()) for key in keys] for name in names}
    directory = harness.new_directory()
    with closing(harness.open(directory, names)) as backend:
        for name, rows in expected.items():
            write(backend, rows, keyspaces=[name])
        assert contents(backend, names) == expected
        for name in ("lease_key", "l", "meta", "default"):
            write(backend, delete_ranges=[(b"", None)], keyspaces=[name])
            expected[name] = []
        assert contents(backend, names) == expected
    if harness.capabilities.persistent:
        with closing(harness.open(directory, ("added", *names[::-1]))) as backend:
            assert contents(backend, ("added", *names)) == expected | {"added": []}


def check_special_directory_names(harness: BackendHarness) -> None:
    """B-33: a store works in any directory, and leaves the files of others alone.

    Usual cause: the path is pasted into a URI, a query or a glob pattern.
    """
    harness.require(harness.capabilities.persistent, "not persistent")
    rows = numbered_rows(20)
    for directory in unusual_directories(harness):
        stores = [directory]
        with closing(harness.open(directory)) as backend:
            write(backend, rows)
            list(backend.compact())
            if harness.capabilities.checkpoint and not harness.is_remote:
                stores.append(harness.new_directory() / directory.name)
                backend.checkpoint(stores[-1])
        for store in stores:
            with closing(harness.open(store)) as backend:
                assert contents(backend)["alpha"] == rows
                assert backend.stats().size_bytes > 0


def _batches(words: list[bytes]) -> Iterator[tuple[str, WriteBatch]]:
    """Use the words as keys in alpha and as values in beta; gamma has the twins."""
    numbers = [b"row %05d" % number for number in range(len(words))]
    batch = WriteBatch()
    batch.keyspace("alpha").puts += zip(words, numbers, strict=True)
    batch.keyspace("beta").puts += zip(numbers, words, strict=True)
    batch.keyspace("gamma").puts += [(first, first) for first, _ in TWINS]
    yield "after puts", batch
    batch = WriteBatch()
    batch.keyspace("alpha").deletes += words[::2]
    batch.keyspace("beta").puts += zip(numbers, words[1:], strict=False)
    batch.keyspace("gamma").puts += TWINS
    yield "after deletes and overwrites", batch
    batch = WriteBatch()
    batch.keyspace("alpha").puts += [(word, word) for word in words[::2]]
    for prefix in (
        b"%",
        b"_",
        b"*",
        b"?",
        b"[",
        b"\\",
        b"a%",
        b"a_",
        b"K",
        b"1",
        b"\0",
    ):
        batch.delete_range("alpha", prefix, _prefix_end(prefix))
    batch.delete_range("beta", b"", None)
    batch.keyspace("gamma").deletes += [second for _, second in TWINS]
    yield "after deletes by prefix", batch


def _expect_rows(
    backend: Backend, state: Contents, words: list[bytes], when: str
) -> None:
    """Compare scans with the state, and also point reads if there are ``words``."""
    with backend.snapshot() as view:
        for name, rows in state.items():
            scanned = read_all(view, name, chunk=50)
            results: dict[str, dict[bytes, bytes | None]] = {"scan": dict(scanned)}
            if words:
                keys = words if name == "alpha" else list(rows)
                results["get"] = {key: view.get(name, key) for key in keys}
                values = view.get_many(name, keys)
                results["get_many"] = dict(zip(keys, values, strict=True))
            for read, found in results.items():
                for key in (*rows, *found):
                    if found.get(key) != rows.get(key):
                        text = f"{read} gives {found.get(key)!r:.80} for {key!r:.80}"
                        raise ClauseError(f"{when}, {text}", f"{rows.get(key)!r:.80}")
            assert scanned == sorted(rows.items())
            assert read_all(view, name, reverse=True) == scanned[::-1]
            assert view.count(name, b"", None) == len(rows)
            chunks = view.scan_values(name, b"", None)
            assert [v for _, part in chunks for v in part] == [v for _, v in scanned]


def _read_prefixes(view: Snapshot, keys: list[bytes], prefixes: list[bytes]) -> None:
    # With chunks of one row, a scan resumes from every key.
    assert [key for key, _ in read_all(view, "alpha", chunk=1)] == keys
    for lo in (b"%", b"_", b"*", b"?", b"[", b"a", b"a_", b"a\0", b"a\xff", *prefixes):
        hi = _prefix_end(lo)
        inside = keys[bisect_left(keys, lo) : bisect_left(keys, hi) if hi else None]
        assert [key for key, _ in read_all(view, "alpha", lo, hi)] == inside
        assert view.scan_keys("alpha", lo, hi, 3) == inside[:3]
        assert view.count("alpha", lo, hi) == len(inside)
        last = read_all(view, "alpha", lo, hi, reverse=True, limit=1)
        assert [key for key, _ in last] == inside[-1:]


def _prefix_end(prefix: bytes) -> bytes | None:
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None
