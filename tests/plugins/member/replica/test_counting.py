"""The quota counts a store's data, which the ledger knows exactly."""

from contextlib import closing
from random import Random

import msgspec
import pytest

import revstore
from revstore.interfaces.backend import (
    BackendCapabilities,
    BackendStats,
    Durability,
    WriteBatch,
)
from revstore.plugin.manager import PluginManager
from revstore_member.replica.space.counting import ROW_OVERHEAD_BYTES, counted_bytes
from revstore_member.state.mvcc.checks import value_sizes
from revstore_member.state.mvcc.checks.checksums import SIZED_KEYSPACES, Ledger, Tally
from revstore_member.state.mvcc.rows import meta_row
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES, META

QUOTA_BYTES = 1 << 30
B_TREE = {"persistent": True, "reuses_space": True}


@pytest.mark.parametrize(
    ("engine", "data_bytes", "expected"),
    [
        (B_TREE, 500, 500),
        (B_TREE, 100, 200),
        (B_TREE, 900, 800),
        (B_TREE, None, 800),
        (B_TREE | {"defers_deletes": True}, 500, 800),
        (B_TREE | {"persistent": False}, 500, 800),
        (B_TREE | {"reuses_space": False}, 500, 1000),
    ],
)
def test_counted_size(engine, data_bytes, expected):
    """It is never more than the space in use, and never less than a quarter of it."""
    sizes = {} if data_bytes is None else {CURRENT: data_bytes - ROW_OVERHEAD_BYTES}
    ledger = Ledger(sealed=True, tallies={CURRENT: Tally(1)}, value_bytes=sizes)
    capabilities = BackendCapabilities(Durability.SYNC, **engine)
    assert counted_bytes(capabilities, BackendStats(1000, 800), ledger) == expected


def change_at_random(store, random):
    def key():
        name = f"{random.randrange(10)}/{random.randrange(99)}"
        return name * random.choice([1, 150])

    for _ in range(8):
        sizes = random.choices([0, 5, 300, 2100, 20_000], k=random.choice([1, 40]))
        store.put_many({key(): random.randbytes(size) for size in sizes})
    store.delete(prefix=random.choice(["", "1", "2/3"]))
    store.put(key(), "leased", ttl_s=600)
    if random.random() < 0.4:
        store.compact(store.revision - random.randrange(5))


def check_ledger(store):
    """Compare the ledger with the rows, and return the measured space."""

    def check(replica):
        with replica.store.backend.snapshot() as view:
            assert view.ledger.value_bytes == {
                name: sum(
                    len(row) for part in view.scan(name, b"", None) for _, row in part
                )
                for name in SIZED_KEYSPACES
            }
        return replica.space

    store.sync()
    return store.run(check)


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_ledger_follows_every_change(tmp_path, backend):
    """That includes deletions, compactions, and the load of a backup."""
    random = Random(0)
    with revstore.open(tmp_path / "first", backend=backend) as store:
        for _ in range(15):
            change_at_random(store, random)
            check_ledger(store)
        store.backup(tmp_path / "backup")
    revstore.restore(tmp_path / "backup", tmp_path / "second")
    with revstore.open(tmp_path / "second") as store:
        check_ledger(store)


@pytest.mark.slow
def test_history_is_what_a_compaction_frees(tmp_path):
    """The quota then counts only the live keys."""
    with revstore.open(tmp_path, quota_bytes=QUOTA_BYTES) as store:
        for _ in range(4):
            store.put_many({f"{number}": bytes(3000) for number in range(100)})
        store.delete(prefix="1")
        store.put("last", "")  # A deletion at the compacted revision would stay.
        space = check_ledger(store)
        expected = space.used_bytes() - space.history_bytes()
        store.compact()
        assert check_ledger(store).used_bytes() == expected
        assert space.history_bytes() == 0


def forget_sizes(path):
    """Store the ledger as a release that does not know the sizes would."""
    directory = path / "member" / "lmdb"
    with closing(PluginManager().make_backend("lmdb", directory, KEYSPACES)) as engine:
        with engine.snapshot() as view:
            state = meta_row.decode_state(view.get(META, meta_row.STATE_KEY))
        ledger = msgspec.structs.replace(state.ledger, value_bytes={})
        row = meta_row.encode_state(msgspec.structs.replace(state, ledger=ledger))
        batch = WriteBatch()
        batch.put(META, meta_row.STATE_KEY, row)
        engine.write(batch, Durability.SYNC)


@pytest.mark.slow
def test_missing_sizes_are_counted_once_and_only_for_a_quota(tmp_path, monkeypatch):
    """An upgraded store then counts as one that has always had them."""
    random = Random(1)
    with revstore.open(tmp_path, quota_bytes=QUOTA_BYTES) as store:
        for _ in range(5):
            change_at_random(store, random)
        store.compact()
        store.put_many({f"{number}": bytes(2100) for number in range(100)})
        expected = check_ledger(store).used_bytes()
    forget_sizes(tmp_path)
    with monkeypatch.context() as patch:
        patch.delattr(value_sizes, "count_value_bytes")
        revstore.open(tmp_path).close()
    with revstore.open(tmp_path, quota_bytes=QUOTA_BYTES) as store:
        space = check_ledger(store)
        assert space.used_bytes() == expected < space.in_use_bytes
        change_at_random(store, random)
    monkeypatch.delattr(value_sizes, "count_value_bytes")
    with revstore.open(tmp_path, quota_bytes=QUOTA_BYTES) as store:
        check_ledger(store)
