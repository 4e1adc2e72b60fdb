"""The log's kernels: the same entries give the same records, and the same files."""

import os
import random
import tempfile
import threading
from contextlib import ExitStack

from revstore.common import kernels
from revstore.errors import InvariantViolation
from revstore.types import Entry, EntryType
from revstore_wal.encode import encode_entries
from revstore_wal.files import OsFiles
from revstore_wal.syncer import make_syncer

LONG_CASES = 1_000_000
NUMBERS = (0, 1, 120, 16_380, 2**28 - 3, 2**32, 2**56 - 2, 2**63, 2**64 - 200)
SIZES = (0, 0, 1, 5, 100, 110, 120, 127, 128, 1000, 16_370, 16_384)


def entries(rng):
    index, term, batch = rng.choice(NUMBERS), rng.choice(NUMBERS), []
    for _ in range(rng.choice((0, 1, 1, 3, 10, 60))):
        kind = rng.choice([*EntryType] if rng.random() < 0.1 else [EntryType.NORMAL])
        size = rng.choice(SIZES) + rng.randrange(8) * rng.randrange(2)
        batch.append(Entry(index=index, term=term, type=kind, data=rng.randbytes(size)))
        index += 1 if rng.random() < 0.995 else rng.choice((0, 2))
        term += rng.random() < 0.1
    return batch


def outcome(*arguments):
    try:
        encoded = encode_entries(*arguments)
    except InvariantViolation as error:
        return str(error)
    records = b"".join(encoded.pieces)
    assert len(records) == encoded.size
    fields = encoded.start_crc, encoded.crc, encoded.data_bytes
    return records, fields, encoded.samples, encoded.terms


def synced_files(seed):
    """Post writes, some of which fail, while a thread waits as the log's does."""
    rng, errors, is_over = random.Random(seed), [], threading.Event()
    syncer = make_syncer(OsFiles(), threaded=True)

    def wait():
        while not is_over.is_set():
            syncer.wait()

    with ExitStack() as stack:
        files = [stack.enter_context(tempfile.TemporaryFile()) for _ in range(2)]
        log, witness = (file.fileno() for file in files)
        # One cannot be written, and the other cannot be synced.
        broken = [os.open(os.devnull, flags) for flags in (os.O_RDONLY, os.O_WRONLY)]
        for handle in broken:
            stack.callback(os.close, handle)
        thread = threading.Thread(target=wait)
        thread.start()
        for callback in (thread.join, syncer.wake, is_over.set):
            stack.callback(callback)
        for _ in range(10):
            first, second = (rng.choice([own] * 8 + broken) for own in (log, witness))
            data, offset = rng.randbytes(rng.choice(SIZES) + 1), rng.randrange(50_000)
            syncer.post(first, data, offset, second, rng.randbytes(20))
            del data
            for _ in range(rng.randrange(3)):
                syncer.wake()
                os.sched_yield()
            try:
                errors.append(syncer.finish() < 0)
            except OSError as error:
                errors.append(str(error))
            errors.append(os.pread(witness, 100, 0))
        return errors, files[0].read()


def compare(seed):
    rng, cases = random.Random(seed), 1
    compiled = synced_files(seed)
    with kernels.suspended():
        assert compiled == synced_files(seed)
    for _ in range(60):
        batch = entries(rng)
        arguments = batch, rng.getrandbits(32), rng.choice((1, 300, 1 << 20))
        declined = kernels.declines["records", "large"]
        compiled = outcome(*arguments)
        was_handled = declined == kernels.declines["records", "large"]
        assert was_handled or isinstance(compiled, str)
        with kernels.suspended():
            assert compiled == outcome(*arguments)
        cases += len(batch)
    return cases
