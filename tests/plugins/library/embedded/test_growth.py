"""A store that is left alone: its history is compacted, or the program is warned."""

import time
from random import Random
from types import SimpleNamespace

import pytest

import revstore
from revstore.errors import CompactedError
from revstore.recipes import Queue
from revstore_library.embedded import upkeep
from revstore_library.store import ttl_leases
from revstore_member.replica.space import downtime, retention_file, warning

HOUR = 3600.0


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=time.time())
    monkeypatch.setattr(ttl_leases, "unix_time", lambda: clock.now)
    monkeypatch.setattr(
        downtime, "read_clocks", lambda: downtime.Clocks(clock.now, clock.now, "boot")
    )
    # A loaded machine must not cut a compaction short.
    monkeypatch.setattr(upkeep, "WIND_DOWN_S", 600)
    return clock


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
def test_retention_counts_the_time_between_runs(tmp_path, clock, shared):
    """The last hour is always kept, and nothing much older than that."""
    random = Random(5)
    written_at = {}
    for _ in range(14):
        with revstore.open(
            tmp_path, shared=shared, auto_compaction_retention=HOUR
        ) as store:
            written_at[store.put("key", "").revision] = clock.now
            for revision, unix_time in written_at.items():
                age_s = clock.now - unix_time
                if age_s < 0.99 * HOUR:
                    assert store.compact_revision < revision
                elif age_s > 1.11 * HOUR:
                    assert store.compact_revision >= revision
        clock.now += random.choice([10, 100, 1000, 5000])


@pytest.mark.slow
def test_retention_survives_handovers(tmp_path, clock):
    """No owner lives for the retention period."""
    options = {"shared": True, "auto_compaction_retention": HOUR}
    store = revstore.open(tmp_path, **options)
    first = store.put("key", "").revision
    for _ in range(4):
        store.put("key", "")
        old, store = store, revstore.open(tmp_path, **options)
        old.close()
        clock.now += HOUR
    with store, pytest.raises(CompactedError):
        store.get("key", revision=first)


def test_revision_mode_needs_no_five_minutes(tmp_path, clock):
    """A short program compacts when it closes the store."""
    options = {"auto_compaction_mode": "revision", "auto_compaction_retention": 3}
    with revstore.open(tmp_path, **options) as store:
        for _ in range(9):
            store.put("key", "")
    with revstore.open(tmp_path) as store:
        assert store.compact_revision == store.revision - 3


@pytest.mark.slow
def test_doubtful_samples_compact_nothing(tmp_path, clock):
    """The file is cut short, has a changed digit, or belongs to another store."""
    for name in ("ours", "other"):
        with revstore.open(tmp_path / name, auto_compaction_retention=HOUR) as store:
            store.put("key", "")
    file = tmp_path / "ours" / retention_file.FILE_NAME
    saved, foreign = file.read_bytes(), (tmp_path / "other" / file.name).read_bytes()
    clock.now += 2 * HOUR
    for data in (b"", saved[:-4], saved.replace(b",2]", b",1]"), foreign, saved):
        file.write_bytes(data)
        with revstore.open(tmp_path / "ours", auto_compaction_retention=HOUR) as store:
            store.put("key", "")
            assert (store.compact_revision > 0) == (data is saved)


def use_cache(store, run):
    store.put_many({f"{run}/{n}": bytes(1000) for n in range(100)}, ttl_s=1)


def use_queue(store, run):
    queue = Queue(store, "jobs")
    for _ in range(5):
        queue.put(bytes(20_000))
        with queue.take():
            pass


@pytest.mark.slow
@pytest.mark.parametrize("use", [use_cache, use_queue])
def test_cache_profile_levels_off_with_short_runs(tmp_path, clock, use):
    """Each run is much shorter than the retention.

    The retention covers three runs. One more has not expired, one is being written, and
    one may be half compacted.
    """
    sizes = []
    for run in range(15):
        with revstore.open(tmp_path, profile="cache") as store:
            use(store, run)
            store.sync()
            sizes.append(store.run(lambda replica: replica.store.size_in_use_bytes))
        clock.now += 4
    assert max(sizes) <= 6 * sizes[0]


@pytest.mark.parametrize(
    ("keys", "options", "warnings"),
    [(2, {}, 1), (100, {}, 0), (2, {"auto_compaction_retention": HOUR}, 0)],
)
def test_one_warning_about_history(
    tmp_path, monkeypatch, caplog, keys, options, warnings
):
    """Live data and auto-compaction give no reason for one."""
    monkeypatch.setattr(warning, "HISTORY_BYTES_MIN", 20_000)
    with revstore.open(tmp_path, **options) as store:
        for number in range(100):
            store.put(f"{number % keys}", bytes(1000))
            if number % 20 == 0:
                store.sync()
    assert caplog.text.count('profile="cache"') == warnings
