"""The kernels for logs and peers: the same records, files and messages."""

import os
import random
import tempfile
import threading
from contextlib import ExitStack

from msgspec.structs import replace

from revstore.common import kernels
from revstore.errors import InvariantViolation, TransportError
from revstore.interfaces.consensus import Message, MessageType, Snapshot
from revstore.types import Entry, EntryType
from revstore_member.replica.peers.codec import (
    SENT_TYPES,
    decode_message,
    encode_message,
)
from revstore_wal.encode import encode_entries, encode_record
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


def message(rng, batch):
    numbers = [rng.choice(NUMBERS) for _ in range(8)]
    return Message(
        rng.choice([*MessageType]),
        *numbers[:5],
        tuple(batch),
        *numbers[5:7],
        Snapshot() if rng.random() < 0.05 else None,
        rng.random() < 0.2,
        numbers[7],
        rng.randbytes(rng.choice((0, 0, 8, 200))),
    )


def damaged(rng, payload):
    """Change a message near one of its ends, where its tags and lengths are."""
    at = rng.randrange(min(len(payload), 90))
    at = rng.choice((at, len(payload) - 1 - at))
    new = rng.choice((b"", rng.randbytes(1), b"\x80\0", b"\x08\x03", b"\x50\x02"))
    return payload[:at] + new + payload[at + rng.choice((0, 1, 1, 2, 1 << 30)) :]


def received(payload):
    try:
        return repr(decode_message(payload))
    except TransportError as error:
        return str(error)


def compare_messages(rng, batch):
    sent, declined = message(rng, batch), kernels.declines["codec", "unusual"]
    payload = encode_message(sent)
    if sent.type in SENT_TYPES and sent.snapshot is None:
        assert decode_message(payload) == sent
        assert declined == kernels.declines["codec", "unusual"]
    payloads = [payload, *(damaged(rng, payload) for _ in range(3))]
    compiled = [*map(received, payloads)]
    with kernels.suspended():
        assert payload == encode_message(sent)
        assert compiled == [*map(received, payloads)]


def compare_loose_message(rng):
    """A consensus plugin builds its messages itself, and nothing checks their types."""
    field = rng.choice(("vote", "reject", "reject_hint", "context"))
    sent = replace(message(rng, ()), **{"reject": False, field: None})
    payload = encode_message(sent)
    with kernels.suspended():
        assert payload == encode_message(sent)


def compare_record(rng):
    data = rng.randbytes(rng.choice(SIZES) + rng.randrange(8))
    arguments = rng.randint(1, 5), rng.getrandbits(rng.choice((1, 14, 32))), data
    compiled = encode_record(*arguments)
    with kernels.suspended():
        assert compiled == encode_record(*arguments)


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
        compare_messages(rng, batch[:3])
        compare_loose_message(rng)
        compare_record(rng)
        cases += len(batch)
    return cases
