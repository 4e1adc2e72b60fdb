"""``convert-backend`` changes a directory's backend, or leaves the store as it was."""

import shutil
import subprocess
from itertools import permutations

import pytest

from revstore.errors import ClosedError, ConfigError, LockedError, StorageError
from revstore.plugin.manager import PluginManager
from revstore_library.embedded.settings import make_settings
from revstore_member.replica.startup import conversion
from revstore_member.server.config.load import load_config
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.refill import Refill
from revstore_member.state.mvcc.tables import CURRENT
from tests.support.faults.tmpfs import mount_tmpfs
from tests.support.stores.converting import backends_of, convert, fill, open_store
from tests.support.stores.released_data import contents

BACKENDS = ("lmdb", "rocksdb", "memory")


def create(path, backend="lmdb", **sizes):
    with open_store(path, backend=backend) as store:
        fill(store, **sizes)
        return describe(store)


def describe(store):
    identity = store.run(lambda r: (r.member_id, r.cluster_id, r.log_id))
    return identity, contents(store)


def check_store(path, backend, expected):
    assert backends_of(path) == {backend}
    with open_store(path) as store:
        assert describe(store) == expected


@pytest.mark.parametrize(("old", "new"), list(permutations(BACKENDS, 2)))
def test_there_and_back(tmp_path, old, new):
    """Identity, history and leases survive, and each backend accepts writes."""
    expected = create(tmp_path, old)
    for backend in (new, old):
        with convert(tmp_path, backend) as store:
            assert describe(store) == expected
            store.put("converted to", backend)
            expected = describe(store)
        check_store(tmp_path, backend, expected)


def test_refusal_names_both_ways(tmp_path):
    """Without the setting, the error says how to convert, and nothing changes."""
    expected = create(tmp_path)
    with pytest.raises(ConfigError, match=r"convert-backend.*revstore migrate"):
        open_store(tmp_path, backend="rocksdb")
    check_store(tmp_path, "lmdb", expected)


def test_start_without_its_log_converts_nothing(tmp_path):
    """The member would refuse to start anyway."""
    path = tmp_path / "data"
    open_store(path, wal_dir=tmp_path / "log").close()
    with pytest.raises(ConfigError, match="needs its write-ahead log"):
        convert(path, "rocksdb")
    assert backends_of(path) == {"lmdb"}


def test_open_store_is_not_converted(tmp_path):
    """A conversion needs the directory's lock."""
    with open_store(tmp_path), pytest.raises(LockedError):
        convert(tmp_path, "rocksdb")
    assert backends_of(tmp_path) == {"lmdb"}


def test_other_processes_attach_without_the_setting(tmp_path):
    """It is not among the settings that the sharing processes must agree on."""
    create(tmp_path)
    with (
        convert(tmp_path, "rocksdb", shared=True) as owner,
        open_store(tmp_path, shared=True) as attached,
    ):
        assert attached.count() == owner.count() > 0
    assert backends_of(tmp_path) == {"rocksdb"}


def test_copy_that_lacks_rows_is_discarded(tmp_path, monkeypatch):
    """The comparison finds a loss that the copy's own checksums do not show."""
    expected = create(tmp_path)
    add = Refill.add

    def lose_a_row(refill, keyspace, rows):
        return add(refill, keyspace, RowBatch.of(rows.pairs()[1:]))

    monkeypatch.setattr(Refill, "add", lose_a_row)
    with pytest.raises(StorageError, match="differs from the original"):
        convert(tmp_path, "rocksdb")
    check_store(tmp_path, "lmdb", expected)


@pytest.mark.slow
def test_copy_with_an_altered_value_is_discarded(tmp_path, monkeypatch):
    """The value keeps its length, and is in the first of several batches."""
    expected = create(tmp_path, value_bytes=100_000)
    add = Refill.add
    keyspaces = []

    def alter_first_value(refill, keyspace, rows):
        if keyspace == CURRENT and keyspace not in keyspaces:
            (key, row), *others = rows.pairs()
            rows = RowBatch.of([(key, flip_a_bit(row)), *others])
        keyspaces.append(keyspace)
        return add(refill, keyspace, rows)

    monkeypatch.setattr(Refill, "add", alter_first_value)
    with pytest.raises(StorageError, match="differs from the original"):
        convert(tmp_path, "rocksdb")
    assert keyspaces.count(CURRENT) > 1
    check_store(tmp_path, "lmdb", expected)


def flip_a_bit(row):
    middle = len(row) // 2
    return row[:middle] + bytes([row[middle] ^ 1]) + row[middle + 1 :]


def test_damage_is_not_copied(tmp_path):
    """The copy would give the damaged row a valid checksum."""
    with open_store(tmp_path) as store:
        store.put("key", "precious")
    file = tmp_path / "member" / "lmdb" / "data.mdb"
    file.write_bytes(file.read_bytes().replace(b"precious", b"previous"))
    with pytest.raises(ConfigError, match="Start it with backend 'lmdb'"):
        convert(tmp_path, "rocksdb")
    assert backends_of(tmp_path) == {"lmdb"}


def test_copy_above_the_quota_is_discarded(tmp_path):
    """RocksDB compresses values that LMDB stores in full."""
    with open_store(tmp_path, backend="rocksdb") as store:
        for number in range(4):
            store.put(f"{number}", bytes(500_000))
        expected = describe(store)
    with pytest.raises(ConfigError, match="exceeds the quota"):
        convert(tmp_path, "lmdb", quota_bytes=1_500_000)
    check_store(tmp_path, "rocksdb", expected)


def test_copy_is_judged_by_what_the_quota_counts(tmp_path):
    """In LMDB, each of these values takes a whole page."""
    with open_store(tmp_path, backend="rocksdb") as store:
        for number in range(300):
            store.put(f"{number}", bytes(2100))
        expected = describe(store)
    convert(tmp_path, "lmdb", quota_bytes=800_000).close()
    check_store(tmp_path, "lmdb", expected)


def test_canceled_copy_is_discarded(tmp_path):
    """A signal during the start ends the conversion at the next batch."""
    expected = create(tmp_path)
    settings = make_settings(tmp_path, backend="rocksdb")
    has_begun = (tmp_path / "member" / "rocksdb").exists
    with pytest.raises(ClosedError):
        conversion.convert_backend(settings, PluginManager(), has_begun)
    check_store(tmp_path, "lmdb", expected)


def test_link_places_the_copy_only_in_an_empty_directory(tmp_path):
    """A conversion never takes over files that it would later delete."""
    path, disk = tmp_path / "data", tmp_path / "disk"
    expected = create(path)
    disk.mkdir()
    (disk / "notes.txt").write_text("mine")
    (path / "member" / "rocksdb").symlink_to(disk)
    with pytest.raises(ConfigError, match="not empty"):
        convert(path, "rocksdb")
    (disk / "notes.txt").unlink()
    convert(path, "rocksdb").close()
    assert (disk / "CURRENT").exists()
    check_store(path, "rocksdb", expected)


def test_link_to_a_missing_disk_is_named(tmp_path):
    """Creating the directory would fail with "File exists"."""
    expected = create(tmp_path)
    (tmp_path / "member" / "rocksdb").symlink_to(tmp_path / "unmounted")
    with pytest.raises(ConfigError, match="unmounted, which does not exist"):
        convert(tmp_path, "rocksdb")
    check_store(tmp_path, "lmdb", expected)


def move_behind_link(place, target):
    target.parent.mkdir(exist_ok=True)
    place.rename(target)
    place.symlink_to(target)


@pytest.mark.parametrize("has_own_disk", [False, True])
@pytest.mark.parametrize("part", ["rocksdb", "wal"])
def test_parts_inside_the_old_directory_survive(tmp_path, part, has_own_disk):
    """If the old backend is at the root of a disk, all else on it lies inside."""
    path = tmp_path / "data"
    expected = create(path)
    old = path / "member" / "lmdb"
    if has_own_disk:
        move_behind_link(old, tmp_path / "disk")
    (path / "member" / "rocksdb").mkdir()
    move_behind_link(path / "member" / part, old / "more" / part)
    convert(path, "rocksdb").close()
    assert list(old.iterdir()) == [old / "more"]
    with convert(path, "lmdb") as store:
        assert describe(store) == expected


def test_other_directories_on_the_old_disk_survive(tmp_path):
    """Nothing tells an archive from a subdirectory of the engine."""
    path = tmp_path / "data"
    disk = tmp_path / "disk"
    create(path)
    move_behind_link(path / "member" / "lmdb", disk)
    (disk / "backups").mkdir()
    convert(path, "rocksdb").close()
    assert list(disk.iterdir()) == [disk / "backups"]


@pytest.mark.parametrize("converts", [False, True])
@pytest.mark.parametrize("profile", [{}, {"profile": "read-heavy"}])
def test_directory_chooses_an_unset_backend(tmp_path, profile, converts):
    """A server and a program rank the directory and the profile alike."""
    open_store(tmp_path, backend="rocksdb").close()
    expected = "lmdb" if profile and converts else "rocksdb"
    flags = {"data-dir": f"{tmp_path}", "convert-backend": f"{converts}", **profile}
    assert load_config(flags, {}, reads_directory=True).config.backend == expected
    settings = make_settings(tmp_path, convert_backend=converts, **profile)
    assert settings.backend.name == expected


def test_old_options_work_before_and_after(tmp_path):
    """One command line serves for the conversion and for later starts."""
    open_store(tmp_path, backend="rocksdb").close()
    flags = {
        "data-dir": f"{tmp_path}",
        "backend": "lmdb",
        "set": "rocksdb.bloom_bits=0",
    }
    variables = {
        "REVSTORE_CONVERT_BACKEND": "true",
        "REVSTORE_SET_ROCKSDB_WRITE_BUFFERS": "3",
    }
    before = load_config(flags, variables, reads_directory=True)
    assert before.old_backend_options.keys() == {"bloom_bits", "write_buffers"}
    convert(tmp_path, "lmdb", old_backend_options=before.old_backend_options).close()
    after = load_config(flags, variables, reads_directory=True)
    assert (len(before.warnings), len(after.warnings)) == (0, 2)


@pytest.fixture
def disk(tmp_path):
    if not mount_tmpfs(tmp_path / "disk", 64):
        pytest.skip("not permitted to mount a file system")
    yield tmp_path / "disk"
    subprocess.run(["umount", "-l", tmp_path / "disk"], check=True)


def leave_free(disk, size):
    (disk / "ballast").write_bytes(bytes(shutil.disk_usage(disk).free - size))


def test_space_is_checked_first(disk):
    """The error names the need, instead of an engine's failed write."""
    expected = create(disk / "data", value_bytes=20_000)
    leave_free(disk, 200_000)
    with pytest.raises(ConfigError, match="needs about"):
        convert(disk / "data", "rocksdb")
    (disk / "ballast").unlink()
    check_store(disk / "data", "lmdb", expected)


@pytest.mark.slow
@pytest.mark.sample("lmdb-rocksdb")
@pytest.mark.parametrize(
    ("old", "new"), [("lmdb", "rocksdb"), ("rocksdb", "lmdb"), ("lmdb", "memory")]
)
def test_disk_that_fills_up_loses_nothing(disk, monkeypatch, long_run, old, new):
    """Each attempt gets further, and is followed by a start without a conversion."""
    monkeypatch.setattr(conversion, "SPACE_FACTOR", 0)
    path = disk / "data"
    expected = create(path, old)
    free = failures = 0
    while backends_of(path) != {new}:
        leave_free(disk, free)
        try:
            convert(path, new).close()
        except StorageError:
            failures += 1
        (disk / "ballast").unlink()
        with open_store(path) as store:
            assert describe(store) == expected, free
        free += 4096 + free // (32 if long_run else 2)
    assert failures > 3
