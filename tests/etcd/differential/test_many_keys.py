"""Compare with etcd on ranges, deletes and history that span several chunks."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from revstore.proto import rpc_pb2 as rpc
from tests.support.differential.harness import Run, get_seed
from tests.support.differential.ops import (
    PROGRESS,
    TXN_OPS_MAX,
    CompareHistory,
    Op,
    RangeStream,
    Restart,
    Unary,
    Watch,
    create_watch,
)
from tests.support.etcd import needs_etcd

KEYS = 3_000
RANGES = 150


def key(number: int) -> bytes:
    return b"n%06d" % number


def load(random: Random) -> Iterator[Op]:
    """Put all keys in random order, in transactions, with varied values."""
    numbers = random.sample(range(KEYS), KEYS)
    for start in range(0, KEYS, TXN_OPS_MAX):
        request = rpc.TxnRequest()
        for number in numbers[start : start + TXN_OPS_MAX]:
            value = b"%d" % (number * 7919 % KEYS)
            put = rpc.PutRequest(key=key(number), value=value * random.randint(1, 9))
            request.success.append(rpc.RequestOp(request_put=put))
        yield Unary("Txn", request)


def wide_range(random: Random, revision: int) -> rpc.RangeRequest:
    request = rpc.RangeRequest(
        key=key(random.randrange(KEYS // 3)),
        range_end=random.choice([b"\0", key(random.randrange(KEYS // 2, KEYS)), b"o"]),
        keys_only=random.random() < 0.5,
        count_only=random.random() < 0.1,
        serializable=random.random() < 0.3,
    )
    if random.random() < 0.5:
        request.limit = random.choice([1, 999, 1000, 1001, 2000, KEYS])
    if random.random() < 0.5:
        request.revision = random.randint(2, revision)
    if random.random() < 0.3:
        request.sort_target = rpc.RangeRequest.KEY
        request.sort_order = random.choice([request.ASCEND, request.DESCEND])
    elif random.random() < 0.3:
        request.sort_target = random.choice([request.MOD, request.VALUE])
    if random.random() < 0.2:
        request.min_mod_revision = random.randint(1, revision)
    return request


def ranges(random: Random, revision: int) -> Iterator[Op]:
    """Yield wide range requests, both unary and streamed."""
    for number in range(RANGES):
        request = wide_range(random, revision)
        yield RangeStream(request) if number % 5 == 0 else Unary("Range", request)


def session(random: Random) -> Iterator[Op]:
    """Load, delete half, compact, restart and delete the rest, reading in between."""
    loaded_revision = 1 + KEYS // TXN_OPS_MAX
    yield from load(random)
    yield from ranges(random, loaded_revision)
    span = rpc.DeleteRangeRequest(key=key(1000), range_end=key(2500), prev_kv=True)
    yield Unary("DeleteRange", span)
    history = create_watch(key=b"n", range_end=b"o", start_revision=2, prev_kv=True)
    yield Watch(0, history)
    yield Watch(0, PROGRESS)
    yield from ranges(random, loaded_revision + 1)
    yield CompareHistory()
    compact = rpc.CompactionRequest(revision=loaded_revision - 20, physical=True)
    yield Unary("Compact", compact)
    yield from ranges(random, loaded_revision + 1)
    yield Restart(kill=True)
    yield from ranges(random, loaded_revision + 1)
    rest = rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0")
    yield Unary("DeleteRange", rest)
    yield from ranges(random, loaded_revision + 2)


@pytest.mark.etcd
@pytest.mark.slow
@needs_etcd
@pytest.mark.long
@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_many_keys_match_etcd(tmp_path: Path, backend: str) -> None:
    """Ranges, events and hashes over thousands of keys match etcd."""
    seed = get_seed(7)
    run = Run(backend, tmp_path)
    run.replay(list(session(Random(seed))))
    assert run.final_revision == KEYS // TXN_OPS_MAX + 3, f"seed {seed}"
