"""A store whose disk is full: nothing hangs, and nothing acknowledged is lost."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import revstore
from revstore.errors import RevstoreError, StorageError
from tests.support.faults.tmpfs import mount_tmpfs

pytestmark = pytest.mark.slow

ENGINES: dict[str, dict[str, Any]] = {
    "lmdb": {"map_bytes": 1 << 20},
    "rocksdb": {"write_buffer_bytes": 1 << 20},
    "memory": {},
}
LOG = {"segment_bytes": 1 << 20}
VALUE = bytes(range(256)) * 200
PUTS_MAX = 20_000


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A 24 MiB file system, with 4 MiB of ballast that a test can delete."""
    mount = tmp_path / "disk"
    if not mount_tmpfs(mount, 24):
        pytest.skip("not permitted to mount a file system")
    (mount / "ballast").write_bytes(bytes(4 << 20))
    yield mount
    subprocess.run(["umount", "-l", str(mount)], check=True)


def error_from(call: Callable[[], object]) -> RevstoreError | None:
    """Return the error that ``call`` raises, or None."""
    try:
        call()
    except RevstoreError as error:
        return error
    return None


@pytest.mark.parametrize("backend", ENGINES)
def test_full_disk(disk: Path, backend: str) -> None:
    """Errors name the cause, reads work or fail cleanly, and no data is lost."""

    def open_store() -> revstore.EmbeddedStore:
        engine = ENGINES[backend]
        return revstore.open(
            disk / "data", backend=backend, backend_options=engine, wal_options=LOG
        )

    store = open_store()
    values = (VALUE + b"%d" % number for number in range(PUTS_MAX))
    written: list[bytes] = []
    for value in values:
        error = error_from(partial(store.put, f"k{len(written) % 50}", value))
        if error is not None:
            break
        written.append(value)
    assert isinstance(error, StorageError)
    assert error.__cause__ is not None
    calls: list[Callable[[], object]] = [partial(store.get, "k1"), store.count]
    calls += [lambda: list(store.range()), store.close]
    for outcome in (error, *map(error_from, calls)):
        assert outcome is None or "No space left on device" in str(outcome)
    (disk / "ballast").unlink()
    with open_store() as store:
        # The last put failed, but may still have been applied.
        assert store.revision - len(written) in (1, 2)
        newest = store.get(f"k{(len(written) - 1) % 50}")
        assert newest is not None
        assert newest.value == written[-1]
