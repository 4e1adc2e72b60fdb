"""RocksDB's reported size covers its data, and an upgrade makes no cluster read-only."""

from contextlib import closing
from random import Random
from unittest.mock import Mock, patch

import pytest
from msgspec.structs import replace

import revstore
from revstore.common.clock import MonotonicClock
from revstore.errors import ApiError, ConfigError
from revstore.interfaces.backend import Durability
from revstore.plugin.manager import PluginManager
from revstore.proto.rpc_pb2 import AlarmRequest
from revstore_commands.offline.defragment import defragment
from revstore_conformance.backend.harness import write_pairs
from revstore_library.embedded.settings import make_settings
from revstore_member.replica.startup.member import close_member, open_member
from revstore_member.replica.startup.start import Start
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.mvcc.store import Store
from tests.backends.rocksdb_support import open_rocksdb
from tests.support.process import wait_for
from tests.support.stores import released_data
from tests.support.stores.backends import open_backend

VALUE_BYTES = 2000
QUOTA_BYTES = 600 << 20
"""Large enough to leave the write buffers as they are."""
WARNING = "earlier releases counted too little"


def random_rows(random, count):
    return [(random.randbytes(8), random.randbytes(VALUE_BYTES)) for _ in range(count)]


@pytest.mark.parametrize("seed", range(3))
def test_size_covers_the_rows_in_any_shape_of_the_tree(tmp_path, seed):
    """Rows count whether they are in memory, in overlapping tables or merged."""
    random = Random(seed)
    stored = 0
    with closing(open_rocksdb(tmp_path)) as backend:
        backend._db.set_options({"disable_auto_compactions": "true"})
        for _ in range(12):
            rows = random_rows(random, random.randrange(50, 200))
            write_pairs(backend, "rows", rows, random.choice(list(Durability)))
            stored += len(rows) * VALUE_BYTES
            if random.random() < 0.7:
                backend._db.flush()
            if random.random() < 0.2:
                list(backend.compact())
            stats = backend.stats()
            assert stored <= stats.size_in_use_bytes <= stats.size_bytes
            assert stats.size_in_use_bytes < 1.1 * stored + (2 << 20)


def test_a_replaced_table_counts_only_while_a_view_reads_it(tmp_path):
    """RocksDB then deletes it in the background, which may take a moment."""
    with closing(open_rocksdb(tmp_path)) as backend:
        write_pairs(backend, "rows", random_rows(Random(1), 500))
        backend._db.flush()
        [table] = backend.directory.glob("*.sst")
        content = table.read_bytes()
        with backend.snapshot():
            list(backend.compact())
            assert backend.stats().size_bytes > 2 * len(content)
        wait_for(lambda: not table.exists(), "the deletion of the table")
        table.write_bytes(content)
        assert len(content) <= backend.stats().size_bytes < 1.5 * len(content)


@pytest.mark.slow
@pytest.mark.parametrize("archive", released_data.files("embedded-rocksdb-killed*"))
def test_stores_of_releases_are_recognized_once(archive, tmp_path):
    """After a start, only the real size counts."""
    directory = released_data.unpack(archive, tmp_path)
    # Releases have counted the real size since f6a60307, which is 0.6.0.
    name = archive.parent.name
    is_later = "." in name and tuple(map(int, name.split("."))) > (0, 6, 0)
    is_inherited = name != "f6a60307" and not is_later
    for expected in (is_inherited, False):
        path = directory / "member" / "rocksdb"
        with closing(open_backend("rocksdb", path)) as backend:
            assert (backend.stats().previously_counted_bytes is not None) == expected
        revstore.open(directory).close()


def fill_in_overlapping_tables(directory):
    """Store 3 MB in two tables, of which an inherited store's measure counts one."""
    random = Random(1)
    for _ in range(2):
        with revstore.open(directory, backend="rocksdb") as store:
            for _ in range(15):
                store.put(random.randbytes(8), random.randbytes(100_000))


def open_with_quota(directory, quota_bytes):
    store = revstore.open(directory, quota_bytes=QUOTA_BYTES)

    def lower_quota(replica):
        # A small quota at the start would make RocksDB merge the tables.
        replica.space._settings = replace(replica.settings, quota_bytes=quota_bytes)
        replica.space.measure()

    store.run(lower_quota)
    return store


@pytest.mark.slow
def test_quota_of_a_new_store_counts_all_tables(tmp_path, caplog):
    """A store that this release created is full at its real size."""
    fill_in_overlapping_tables(tmp_path)
    store = open_with_quota(tmp_path, 2_500_000)
    with store, pytest.raises(ApiError, match="space exceeded"):
        store.put("a", "b")
    assert WARNING not in caplog.text


def inherit(directory):
    """Fill a store, and make it an inherited one."""
    with patch("revstore_rocksdb.backend.ORIGIN_ROW", b"\0other"):
        fill_in_overlapping_tables(directory)


def start(directory, quota_bytes):
    """Start a member as a server does, and stop it."""
    settings = make_settings(directory, backend="rocksdb", quota_bytes=quota_bytes)
    shell = Mock(clock=MonotonicClock())
    start = Start(unix_time=1.0, random=Random(1))
    close_member(open_member(settings, PluginManager(), shell, start, threaded=False))


@pytest.mark.slow
def test_member_that_only_the_upgrade_fills_does_not_start(tmp_path):
    """It names the flag at every attempt. Once it has started, it is simply full."""
    inherit(tmp_path)
    for _ in range(2):
        with pytest.raises(ConfigError, match="Raise --quota-backend-bytes"):
            start(tmp_path, 2_500_000)
    start(tmp_path, QUOTA_BYTES)
    start(tmp_path, 2_500_000)


@pytest.mark.slow
@pytest.mark.parametrize("has_alarm", [False, True])
def test_full_member_starts(tmp_path, has_alarm):
    """Otherwise it could not be compacted."""
    inherit(tmp_path)
    path = tmp_path / "member" / "rocksdb"
    open_backend("rocksdb", path).close()  # Its tiny table hides the others.
    if has_alarm:
        with closing(open_backend("rocksdb", path)) as backend:
            store = Store(backend)
            Alarms(store).apply(AlarmRequest(action="ACTIVATE", alarm="NOSPACE"))
            store.flushes.flush()
    start(tmp_path, 2_500_000 if has_alarm else 900_000)


@pytest.mark.slow
def test_embedded_store_that_only_the_upgrade_fills_opens(tmp_path, caplog):
    """It has no cluster to harm, and its program can still read."""
    inherit(tmp_path)
    with revstore.open(tmp_path, quota_bytes=2_500_000) as store:
        assert store.count(prefix="") == 30
    assert caplog.text.count(WARNING) == 1


def hex_rows(count):
    """Return text that zstd halves, and lz4 does not shrink."""
    random = Random(1)
    return [(b"%06d" % n, random.randbytes(1000).hex().encode()) for n in range(count)]


@pytest.mark.parametrize(
    ("quota_bytes", "options", "share"),
    [
        (0, {}, 1.0),
        (9_000_000, {}, 1.0),
        (7_000_000, {}, 0.55),
        (7_000_000, {"compression_last": "lz4"}, 1.0),
    ],
)
def test_compression_follows_the_quota(tmp_path, quota_bytes, options, share):
    """zstd is used from a quarter of the quota on, unless an option says otherwise."""
    with closing(open_rocksdb(tmp_path, **options)) as backend:
        if quota_bytes:
            backend.set_quota(quota_bytes)
        write_pairs(backend, "rows", hex_rows(1000))
        list(backend.compact())
        size = backend.stats().size_in_use_bytes
    assert size / 2_000_000 == pytest.approx(share, abs=0.07)


@pytest.mark.slow
def test_restored_store_is_as_small_as_with_earlier_releases(tmp_path):
    """It fits a quota that zstd needs, without a defragmentation."""
    with revstore.open(tmp_path / "source") as store:
        for key, value in hex_rows(1000):
            store.put(key, value)
        store.backup(tmp_path / "backup")
    revstore.restore(tmp_path / "backup", tmp_path / "copy", backend="rocksdb")
    with revstore.open(tmp_path / "copy", quota_bytes=1_500_000) as store:
        store.put("a", "b")


@pytest.mark.slow
def test_offline_defragmentation_keeps_a_store_within_its_quota(tmp_path):
    """It does not know the quota, so it must not choose the faster compression."""
    with revstore.open(tmp_path, backend="rocksdb", quota_bytes=5_000_000) as store:
        for key, value in hex_rows(1000):
            store.put(key, value)
    defragment(tmp_path, PluginManager())
    with revstore.open(tmp_path, quota_bytes=1_500_000) as store:
        store.put("a", "b")
