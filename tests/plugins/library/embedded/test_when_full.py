"""An embedded store with ``when_full="compact"`` goes on taking overwrites."""

import asyncio
import os
from contextlib import suppress

import pytest

import revstore
from revstore.errors import DiskFullError, LimitError, StorageError, UsageError
from tests.support.faults.volumes import small_volume

QUOTA = 4 << 20
VALUE_BYTES = 200_000
WRITES = 4 * QUOTA // VALUE_BYTES
OPTIONS = {"quota_bytes": QUOTA, "when_full": "compact"}


def overwrite(store, count=WRITES):
    for _ in range(count):
        store.put("busy", os.urandom(VALUE_BYTES))


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{"backend": "rocksdb"}, {"shared": True}, {"shared": "process"}]
)
def test_overwrites_go_on(tmp_path, options):
    """An unfinished iterator does not keep the space, and still returns its range."""
    with revstore.open(tmp_path, **OPTIONS, **options) as store:
        for start in range(0, 3000, 100):
            store.put_many({f"old/{start + n}": "" for n in range(100)})
        rows = iter(store.range(prefix="old/"))
        next(rows)
        overwrite(store)
        assert 0 < store.compact_revision < store.revision - 5
        if "shared" not in options:
            assert sum(1 for _ in rows) == 2999


@pytest.mark.slow
def test_concurrent_writes_with_a_configuration_file(tmp_path):
    """Together, they are larger than the quota."""
    file = tmp_path / "store.toml"
    file.write_text(f'[server]\nwhen-full = "compact"\nquota-backend-bytes = {QUOTA}\n')

    async def main():
        async with revstore.aio.open(tmp_path / "data", config=file) as store:
            for _ in range(3):
                values = [os.urandom(VALUE_BYTES) for _ in range(WRITES // 2)]
                await asyncio.gather(*(store.put("busy", value) for value in values))

    asyncio.run(main())


@pytest.mark.slow
def test_default_refuses_after_a_warning(tmp_path, caplog):
    """The warning names keywords, not flags."""
    with revstore.open(tmp_path, quota_bytes=QUOTA) as store:
        overwrite(store, WRITES // 5)
        store.run(lambda replica: replica.tick())
        assert 'call compact(), open it with when_full="compact"' in caplog.text
        with pytest.raises(LimitError):
            overwrite(store)
        assert store.compact_revision <= 0


def test_unknown_choice(tmp_path):
    """It must not count as either."""
    with pytest.raises(UsageError, match="'refuse' or 'compact'"):
        revstore.open(tmp_path, when_full="drop")


@pytest.mark.slow
@pytest.mark.sample("lmdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_overwrites_go_on_without_a_quota(tmp_path, backend):
    """The disk is the limit, and a stalled backup does not keep it full."""
    with (
        small_volume(tmp_path / "disk", "ext4", 250) as disk,
        revstore.open(disk / "data", backend=backend, when_full="compact") as store,
    ):
        overwrite(store, 150)
        view = store.run(lambda replica: replica.flusher.open_slow_view())
        overwrite(store, 2000)
        assert 0 < store.compact_revision < store.revision - 20
        view.close()


@pytest.mark.slow
def test_stalled_backup_does_not_fill_the_disk(tmp_path):
    """The pages that a program's own compactions free cannot be reused beside it."""
    with (
        small_volume(tmp_path / "disk", "ext4", 150) as disk,
        revstore.open(disk / "data", backend="lmdb") as store,
    ):
        view = store.run(lambda replica: replica.flusher.open_slow_view())
        for _ in range(30):
            with suppress(DiskFullError):  # The store may refuse, but must not fail.
                overwrite(store, 25)
            store.compact()
        with pytest.raises(StorageError, match="closed"):
            view.get("current", b"busy")
