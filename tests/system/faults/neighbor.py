"""Fills a store's disk and frees it again. As a program, it embeds that store."""

import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import revstore
from revstore.errors import DiskFullError, LimitError
from tests.support.process import wait_for


def outlast_full_disk(disk, store):
    """Check that writes are refused, and that the same store takes them afterwards."""

    def can_write():
        with suppress(LimitError, DiskFullError):
            return store.put("new", "")

    store.put_many({"old": "", "kept": "value"})
    _fill(disk)
    wait_for(lambda: not can_write(), "a refusal")
    assert store.get("kept").value == b"value"
    assert store.delete("old").deleted
    (disk / "neighbor").unlink()
    _sync(disk)
    wait_for(can_write, "room")
    assert [pair.key for pair in store.range()] == [b"kept", b"new"]


def _fill(disk):
    """Take every block, including those that each sync gives back."""
    with (disk / "neighbor").open("wb", buffering=0) as neighbor:
        for size in (1 << 20, 4096) * 3:
            _sync(disk)
            with suppress(OSError):
                while True:
                    neighbor.write(bytes(size))


def _sync(disk):
    subprocess.run(["sync", "--file-system", disk], check=True)


if __name__ == "__main__":
    disk, backend, shared = Path(sys.argv[1]), sys.argv[2], sys.argv[3] == "True"
    with revstore.open(disk / "data", backend=backend, shared=shared) as store:
        outlast_full_disk(disk, store)
