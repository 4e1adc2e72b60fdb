"""``open`` returns only once all expired keys are deleted, however many there are."""

import time
from concurrent.futures import ThreadPoolExecutor
from random import Random
from threading import Event
from types import SimpleNamespace

import pytest

import revstore
from revstore_library.embedded import mass_expiry
from revstore_library.store import ttl_leases
from revstore_member.replica.settings import MemberSettings

HOUR = 3600


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=time.time())
    monkeypatch.setattr(ttl_leases, "unix_time", lambda: clock.now)
    return clock


@pytest.fixture
def small_passes(monkeypatch):
    limits = {"KEYS_MIN": 5, "PASS_KEYS_MAX": 400, "TXN_KEYS": 8, "BATCH_TXNS": 4}
    for name, value in limits.items():
        monkeypatch.setattr(mass_expiry, name, value)


def fill(path, random, lasting_share, **options):
    """Write keys that end within ten hours among lasting ones; return the latter."""
    keys = [random.randbytes(random.randint(1, 3)) for _ in range(600)]
    lasting = {key for key in keys if random.random() < lasting_share}
    with revstore.open(path, **options) as store:
        for start in range(0, len(keys), 30):
            pairs = dict.fromkeys(keys[start : start + 30], b"")
            store.put_many(pairs, ttl_s=random.uniform(1, 10) * HOUR)
        for key in sorted(lasting):
            store.put(key, "", ttl_s=random.choice([None, 20 * HOUR]))
    return sorted(lasting)


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("lasting_share", [0, 0.05, 0.3])
def test_only_expired_keys_go(tmp_path, clock, small_passes, lasting_share, shared):
    """Other keys lie between them, or have replaced them."""
    lasting = fill(tmp_path, Random(1), lasting_share)
    clock.now += 11 * HOUR
    with revstore.open(tmp_path, shared=shared) as store:
        assert [pair.key for pair in store.range()] == lasting
        assert len(store.leases()) == bool(lasting)


def test_keys_go_in_key_order(tmp_path, clock, small_passes, monkeypatch):
    """That is what keeps the number of rewritten pages small."""
    monkeypatch.setattr(mass_expiry, "PASS_KEYS_MAX", 1000)
    fill(tmp_path, Random(2), 0)
    with revstore.open(tmp_path) as store:
        keys, revision = [pair.key for pair in store.range()], store.revision
    clock.now += 11 * HOUR
    with (
        revstore.open(tmp_path) as store,
        store.watch(start_revision=revision + 1) as watcher,
    ):
        assert [next(watcher).key for _ in keys] == keys


def test_refused_deletions_are_left_to_the_leases(tmp_path, clock, small_passes):
    """The transactions exceed the size limit."""
    lasting = fill(tmp_path, Random(3), 0.05)
    clock.now += 11 * HOUR
    with revstore.open(tmp_path, max_request_bytes=50) as store:
        assert [pair.key for pair in store.range()] == lasting


@pytest.mark.slow
@pytest.mark.parametrize("keys_min", [5, 5000])
def test_timeouts_do_not_end_the_wait(tmp_path, clock, monkeypatch, keys_min):
    """Each deletion waits for a flush, and times out at the next heartbeat."""
    lasting = fill(tmp_path, Random(4), 0.05)
    clock.now += 11 * HOUR
    monkeypatch.setattr(mass_expiry, "KEYS_MIN", keys_min)
    monkeypatch.setattr(MemberSettings, "request_timeout_s", 0.0)
    monkeypatch.setattr(
        "revstore_member.state.mvcc.flushes.Flushes.overloaded",
        lambda self: bool(
            self._head.layers.active.events or self._head.layers.flushing
        ),
    )
    with revstore.open(tmp_path, heartbeat_s=0.001, flush_interval_s=0.01) as store:
        assert [pair.key for pair in store.range()] == lasting


@pytest.mark.slow
def test_other_processes_wait_while_keys_are_deleted(tmp_path, clock, monkeypatch):
    """The deletions take longer than ``call_timeout_s``, in many short steps."""
    fill(tmp_path, Random(5), 0)
    clock.now += 11 * HOUR
    for name, value in {"KEYS_MIN": 5, "TXN_KEYS": 8, "BATCH_TXNS": 1}.items():
        monkeypatch.setattr(mass_expiry, name, value)
    step, has_begun = mass_expiry.MassExpiry.step, Event()

    def slow_step(expiry):
        has_begun.set()
        expiry._replica.schedule(lambda: step(expiry), 0.07)

    monkeypatch.setattr(mass_expiry.MassExpiry, "step", slow_step)
    with ThreadPoolExecutor() as pool:
        owner = pool.submit(revstore.open, tmp_path, shared=True)
        has_begun.wait()
        try:
            with revstore.open(tmp_path, shared=True, call_timeout_s=3) as store:
                assert store.count() == 0
        finally:
            owner.result().close()


@pytest.mark.slow
@pytest.mark.parametrize("has_neighbours", [False, True])
def test_few_large_keys_need_little_room(tmp_path, clock, monkeypatch, has_neighbours):
    """They may have filled the disk, so they cannot all move to the history at once."""
    monkeypatch.setattr(mass_expiry, "FLUSH_BYTES", 1 << 19)
    monkeypatch.setattr(mass_expiry, "TXN_BYTES", 1 << 17)

    def file_bytes(store):
        store.sync()
        return store.run(lambda replica: replica.backend.stats().size_bytes)

    with revstore.open(tmp_path) as store:
        for number in range(400):
            store.put(f"{number:03}", bytes(50_000), ttl_s=HOUR)
            if has_neighbours:
                store.put(f"{number:03}/lasting", "")
        full_bytes = file_bytes(store)
    clock.now += 2 * HOUR
    with revstore.open(tmp_path) as store:
        assert store.count() == 400 * has_neighbours
        assert file_bytes(store) < 1.4 * full_bytes
