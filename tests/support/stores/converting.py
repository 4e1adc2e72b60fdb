"""A small store with a history, and a program that converts one.

python -m tests.support.stores.converting DIRECTORY OLD NEW
"""

import os
import sys
from random import Random

import revstore

FILLED = b"filled"


def open_store(path, **options):
    return revstore.open(path, wal_options={"segment_bytes": 1 << 16}, **options)


def convert(path, backend, **options):
    return open_store(path, backend=backend, convert_backend=True, **options)


def fill(store, value_bytes=2000):
    """Write enough that the log no longer has the first entries after a close."""
    random = Random(0)
    lease = store.lease(10_000, lease_id=7)
    for number in range(80):
        value = random.randbytes(value_bytes)
        store.put(f"key/{number % 30}", value, lease=lease if number % 7 == 0 else 0)
    store.put("long/" + "k" * 2000, "")
    store.delete(prefix="key/1")
    store.compact(store.revision - 8)


def backends_of(path):
    return {p.name for p in (path / "member").iterdir() if p.is_dir()} - {"wal"}


if __name__ == "__main__":
    directory, old, new = sys.argv[1:]
    with open_store(directory, backend=old) as filled:
        fill(filled)
    os.write(1, FILLED)
    convert(directory, new).close()
