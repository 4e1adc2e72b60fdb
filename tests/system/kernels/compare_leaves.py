"""The leaves kernel: the same files, and the same rows or errors from damaged ones."""

import random
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

from revstore.common import kernels
from revstore.errors import CorruptionError
from revstore_member.backup.bolt.pages import PAGE_BYTES, join_rows
from revstore_member.backup.bolt.reader import BoltFile
from revstore_member.state.mvcc.bulk.batches import RowBatch
from tests.support.stores.bolt import write

LONG_CASES = 100_000
DAMAGES = 20


def random_rows(rng):
    sizes = rng.choice(((0, 1, 30), (30, 3000), (0, 30, 30, 20_000)))
    count = rng.choice((0, 1, 5, 150))
    keys = {rng.randbytes(rng.choice((0, 1, 17, 700))) for _ in range(count)}
    return [(key, rng.randbytes(rng.choice(sizes))) for key in sorted(keys)]


def damage(rng, data):
    at = rng.randrange(2, len(data) // PAGE_BYTES) * PAGE_BYTES
    at += rng.randrange(rng.choice((16, 100, 1000)))
    flipped = bytes([data[at] ^ 1 << rng.randrange(8)])
    wrong = rng.choice((flipped, flipped, bytes(16), b"\xff" * 4, rng.randbytes(9)))
    return data[:at] + wrong + data[at + len(wrong) :]


def read(path, skips_damage):
    found = []
    try:
        with BoltFile(path) as file:
            if skips_damage:
                file.on_damage = lambda error: found.append(f"{error}")
            for name in file.buckets:
                found += file.batches(name)
    except CorruptionError as error:
        found.append(f"{error}")
    return found


def results(seed, path):
    rng = random.Random(seed)
    buckets = {name: random_rows(rng) for name in (b"a", b"b", b"c")}
    write(buckets, path, rng.choice((1, 7, 1000)))
    yield (data := path.read_bytes())
    yield read(path, False)
    yield join_rows([(RowBatch.of(p), len(p) // 3, len(p)) for p in buckets.values()])
    for number in range(DAMAGES):
        path.write_bytes(damage(rng, data))
        yield read(path, number % 2)


def compare(seed):
    found = []
    with TemporaryDirectory() as directory:
        for mode in (nullcontext, kernels.suspended):
            with mode():
                found.append(list(results(seed, Path(directory, "db"))))
    assert found[0] == found[1]
    return len(found[0])
