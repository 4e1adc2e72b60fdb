"""The kernels for reads: the same reads give the same responses."""

import random
from contextlib import closing, nullcontext
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest.mock import patch

from msgspec.structs import replace

from revstore.common import kernels
from revstore.common.steps import finish
from revstore.errors import ApiError
from revstore.plugin.manager import PluginManager
from revstore.proto import rpc_pb2
from revstore_member.api.range_stream import RangeStreamer
from revstore_member.api.reads import range_response
from revstore_member.replica.scheduler import Scheduler
from revstore_member.replica.serving.long_reads import LongReads
from revstore_member.state.apply.txn import read_txn
from revstore_member.state.mvcc.reads.counts import CountCache
from revstore_member.state.mvcc.rows import records
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES
from revstore_member.state.plans import make_query
from tests.support.clock import ManualClock

LONG_CASES = 1_000_000
ENGINES = [("lmdb", {"engine": "0.9"}), ("lmdb", {"engine": "1.0"}), ("memory", {})]
ENGINES += [("rocksdb", {})] if find_spec("rocksdict") else []
PLUGINS = PluginManager()
ROUNDS, READS = 6, 15


def change(store, rng, keys):
    txn = store.begin()
    for key in rng.sample(keys, min(len(keys), rng.choice((1, 1, 3, 10, 300)))):
        if rng.random() < 0.8:
            value = rng.randbytes(rng.choice((0, 1, 9, 130, 130, 1500, 5000)))
            txn.put(key, value, rng.choice((0, 0, 0, 7, -1)))
        elif rng.random() < 0.85:
            txn.delete_key(key)
        else:
            finish(txn.delete(key, key[: rng.choice((1, 3))] + b"\xff", None))
    txn.abort() if rng.random() < 0.1 else txn.commit()


def make_request(store, rng, keys):
    lo, hi = sorted(rng.choice(keys)[: rng.choice((1, 3, 999))] for _ in range(2))
    request = rpc_pb2.RangeRequest(
        key=rng.choice((lo, lo, lo + b"\0", b"\0", hi)),
        range_end=rng.choice((hi, hi, hi + b"\0", b"\0", b"\0", b"")),
        limit=rng.choice((0, 0, 1, 2, 7, 128, 500, -1)),
        revision=rng.choice((0, rng.randint(-1, store.revision + 1))),
        keys_only=rng.random() < 0.3,
        count_only=rng.random() < 0.1,
    )
    if rng.random() < 0.15:
        request.sort_order, request.sort_target = rng.randrange(3), rng.randrange(5)
        request.min_mod_revision = rng.choice((0, store.revision // 2))
    return request


def stream(store, request):
    """Return the messages of a RangeStream, or its error."""
    sent, steps = [], []
    loop = SimpleNamespace(clock=ManualClock(), schedule=steps.append)
    replica = SimpleNamespace(
        store=store,
        auth=SimpleNamespace(enabled=False, revision=0, check_range=lambda *_: None),
        authenticate=lambda _: None,
        header=lambda _: b"header",
        max_request_bytes=300 * len(request.key) ** 2,
        read=lambda begin: begin(None),
        long_reads=LongReads(Scheduler(loop)),
    )
    call = SimpleNamespace(
        metadata=dict,
        writable=lambda: True,
        claim_room=lambda *_: True,
        send=sent.append,
        fail=lambda error: sent.append(str(error)),
        finish=lambda: sent.append(None),
    )
    # The modes end a page at different rows only if values are huge or most are deleted.
    page_rows = 32 if records.RANGES.code else 7
    with patch("revstore_member.api.range_stream.STREAM_READ_ROWS", page_rows):
        RangeStreamer(replica, call).on_message(request.SerializeToString())
    while steps:
        steps.pop()()
    return sent


def read(store, request, keys):
    """Return what the ways of reading make of a request."""
    replica = SimpleNamespace(store=store, auth=SimpleNamespace(revision=0))
    view = store.layers.snapshot
    try:
        response = range_response(replica, b"header", make_query(request))
        if type(response) is not bytes:
            response = finish(response.steps)
        txn = rpc_pb2.TxnRequest(success=[{"request_range": request}])
        parts = finish(store.read(lambda reader: read_txn(reader, txn)))
    except ApiError as error:
        return str(error)
    span = request.key, request.range_end or None
    chunks = view.scan(CURRENT, *span, limit=max(request.limit, 0), chunk=50)
    pairs = [pair for chunk in chunks for pair in chunk]
    messages = stream(store, request)
    return response, b"".join(parts), messages, pairs, view.get_many(CURRENT, keys)


def compare_reads(store, rng, keys):
    reads = [
        (make_request(store, rng, keys), rng.choices(keys, k=rng.randrange(5)))
        for _ in range(READS)
    ]
    results = []
    for mode in (nullcontext, kernels.suspended):
        store.layers._counts = CountCache(store.layers.snapshot)
        store.layers._past_counts.clear()
        with mode():
            results.append([read(store, *arguments) for arguments in reads])
    for arguments, ours, reference in zip(reads, *results, strict=True):
        assert ours == reference, arguments


def compare_malformed_rows(rng):
    """Rows of data format 2 have no checksums, so they may be anything."""
    for _ in range(50):
        row = bytearray(records.encode_kv(b"key", 2, 300, 4, bytes(200), 7))
        row[rng.randrange(16)] = rng.randrange(256)
        row = bytes(row[: rng.choice((999, rng.randrange(20)))])
        stripped = records.RANGES.code.strip_values([row])
        if stripped != "damage":
            assert stripped == [records.strip_value(row)], row
        size = records.RANGES.code.pair_bytes([row])
        assert size == "damage" or size == records.pair_size(row), row


def compare_pair_bytes(rng):
    """Lengths take one to three bytes, and an empty value has no field."""
    sizes = (1, 127, 128, 20_000)
    pairs = [(b"k" * rng.choice(sizes), bytes(rng.choice((0, *sizes)))) for _ in sizes]
    rows = [
        records.encode_kv(key, 2, 300, 4, value, rng.choice((0, 7)))
        for key, value in pairs
    ]
    total = sum(len(key) + len(value) for key, value in pairs)
    assert records.RANGES.code.pair_bytes(rows) == total
    assert sum(map(records.pair_size, rows)) == total


def compare(seed):
    rng, (name, options) = random.Random(seed), ENGINES[seed % len(ENGINES)]
    has_long_keys = seed % 5 == 4
    sizes = (1, 3, 6, 6, 40, 200) * 9 + (503, 504, 505, 1200) * has_long_keys
    lengths = rng.choices(sizes, k=rng.choice((3, 60, 900)) if seed else 60)
    keys = sorted({bytes(rng.choices(b"\0ab\xff", k=size)) for size in lengths})
    declines, job = kernels.declines.copy(), None
    with TemporaryDirectory() as directory:
        engine = PLUGINS.make_backend(name, Path(directory), KEYSPACES, options)
        if seed % 7 == 6:
            engine.capabilities = replace(engine.capabilities, checksums=True)
        with closing(engine), closing(Store(engine)) as store:
            for index in range(1, ROUNDS + 1):
                for _ in range(rng.choice((0, 2, 8))):
                    change(store, rng, keys)
                store.set_applied(index, 1)
                compare_reads(store, rng, keys)
                if job is not None:
                    job.run()
                    store.flushes.end(job)
                job = store.flushes.begin() if rng.random() < 0.8 else None
    reasons = {reason for _, reason in kernels.declines - declines}
    assert reasons <= ({"long_key"} if has_long_keys else set()), reasons
    compare_malformed_rows(rng)
    compare_pair_bytes(rng)
    return ROUNDS * READS
