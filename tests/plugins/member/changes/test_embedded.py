"""A listener gets exactly an embedded store's changes, or is told to start over."""

import shutil
import sys
from random import Random

import pytest

import revstore
from revstore.interfaces.changes import Change
from revstore_member.changes import follower, subscription
from tests.plugins.member.changes.probe import Probe
from tests.support.process import run_command, wait_for

pytestmark = pytest.mark.slow


@pytest.fixture
def probe():
    probe = Probe()
    yield probe
    probe.gate.set()


@pytest.fixture
def path(tmp_path):
    return tmp_path / "store"


def contents(store):
    return {pair.key: pair.value for pair in store.range(prefix="")}


def test_outcomes_are_delivered(probe):
    """A failed branch is absent, and a revocation and an expiry have their keys."""
    with revstore.open(":memory:", probe=probe) as store:
        store.put("a", "1")
        store.replace("a", "refused", if_revision=0)
        lease = store.lease(600)
        store.put("b", "", lease=lease)
        store.put("c", "3", lease=lease)
        lease.revoke()
        store.put("d", "4", ttl_s=1)
        probe.wait_for_revision(7)
    assert probe.starts == [("new", 1)]
    assert probe.changes == [
        (2, b"a", b"1"),
        (3, b"b", b""),
        (4, b"c", b"3"),
        (5, b"b", None),
        (5, b"c", None),
        (6, b"d", b"4"),
        (7, b"d", None),
    ]
    changes = [change for batch in probe.batches for change in batch]
    assert changes[1] == Change(3, b"b", b"", 3, 1, lease.id)
    assert len(probe.entries) > len(changes)


def test_new_listener_gets_the_state_first(path, probe):
    """The state has several pages, and the changes follow it without a gap."""
    with revstore.open(path, max_txn_ops=2500) as store:
        store.put_many({f"k{number}": "v" for number in range(2500)})
        revision = store.revision
    with revstore.open(path, probe=probe) as store:
        store.delete("k7")
        expected = contents(store)
    assert probe.starts == [("new", revision)]
    assert (probe.changes, probe.pairs) == ([(revision + 1, b"k7", None)], expected)


@pytest.mark.parametrize("seed", range(3))
def test_random_history_arrives_once(path, probe, seed, monkeypatch):
    """Restarts, runs without the listener, failures and a tiny queue lose nothing."""
    monkeypatch.setattr(subscription, "QUEUE_BYTES_MAX", 1000)
    monkeypatch.setattr(follower, "RETRY_MIN_S", 0.001)
    random = Random(seed)
    for is_listening in (True, False, True, True, False, True):
        with revstore.open(path, probe=probe if is_listening else None) as store:
            for _ in range(25):
                key = f"k{random.randrange(30)}"
                if random.random() < 0.2:
                    store.delete(prefix=key[:2])
                else:
                    store.put(key, random.randbytes(20))
                if random.random() < 0.05:
                    probe.faults.append(random.choice([OSError(), SystemExit()]))
            store.put("last", "")
            if is_listening:
                probe.wait_for_revision(store.revision)
    with (
        revstore.open(path) as store,
        store.watch(prefix="", start_revision=2) as watcher,
    ):
        events = [event for _, event in zip(probe.changes, watcher, strict=False)]
        assert probe.pairs == contents(store)
    assert [change[:2] for change in probe.changes] == [
        (event.revision, event.key) for event in events
    ]
    assert probe.starts == [("new", 1)]


def test_closing_delivers_the_backlog(path, probe, monkeypatch):
    """Even a short run gives the listener all that it has missed."""
    monkeypatch.setattr(subscription, "QUEUE_BYTES_MAX", 1000)
    revstore.open(path, probe=probe).close()
    with revstore.open(path) as store:
        for number in range(30):
            store.put(f"k{number}", bytes(200_000))
    revstore.open(path, probe=probe).close()
    assert [change[0] for change in probe.changes] == list(range(2, 32))


@pytest.mark.parametrize("last_is_deletion", [False, True])
@pytest.mark.parametrize("missed", [0, 1, 2])
def test_compaction_while_away(path, probe, missed, last_is_deletion):
    """A listener starts over only if a change that it needs is gone."""
    with revstore.open(path, probe=probe) as store:
        store.put_many({"a": "1", "b": "2"})
        store.delete("a") if last_is_deletion else store.put("a", "3")
    with revstore.open(path) as store:
        for number in range(missed):
            store.put("c", f"{number}")
        store.compact(store.revision, physical=True)
    with revstore.open(path, probe=probe) as store:
        probe.wait_for_revision(store.revision)
        assert probe.pairs == contents(store)
    assert [reason for reason, _ in probe.starts[1:]] == ["compacted"] * (missed > 1)


def test_compaction_spares_a_listener_that_is_only_slow(path, probe):
    """Changes that are queued for it need no history."""
    with revstore.open(path, probe=probe) as store:
        probe.hang(store)
        for number in range(10):
            store.put("k", f"{number}")
        store.compact(store.revision, physical=True)
        probe.gate.set()
    assert (len(probe.changes), probe.starts) == (11, [("new", 1)])


def test_hung_listener_holds_no_compaction_back(path, probe, monkeypatch, caplog):
    """It is reported, the store goes on, and it is told once it returns."""
    monkeypatch.setattr(subscription, "QUEUE_BYTES_MAX", 1000)
    monkeypatch.setattr(follower, "STALL_S", 0.0)
    with revstore.open(path, probe=probe) as store:
        probe.hang(store)
        for number in range(50):
            store.put(f"k{number}", "v")
        store.delete("stuck")
        store.compact(store.revision, physical=True)
        wait_for(lambda: "a listener's call has taken" in caplog.text, "the warning")
        probe.gate.set()
        probe.wait_for_revision(store.revision)
        assert probe.starts[1:] == [("compacted", store.revision)]
        assert probe.pairs == contents(store)
    assert "a listener cannot resume" in caplog.text


def test_full_store_compacts_past_a_hung_listener(path, probe, monkeypatch):
    """With ``when_full="compact"``, writes of many times the quota all succeed."""
    monkeypatch.setattr(subscription, "QUEUE_BYTES_MAX", 1000)
    limits = {"quota_bytes": 8 << 20, "when_full": "compact"}
    with revstore.open(path, probe=probe, **limits) as store:
        probe.hang(store)
        for number in range(100):
            store.put("k", bytes([number]) * 250_000)
        probe.gate.set()
        probe.wait_for_revision(store.revision)
        assert probe.pairs == contents(store)
    assert probe.starts[-1][0] == "compacted"


def test_state_that_is_compacted_meanwhile_is_read_again(path, probe):
    """Starting over pins nothing, and never yields a mix of revisions."""
    probe.gate.clear()
    with revstore.open(path, probe=probe) as store:
        wait_for(lambda: probe.is_waiting, "the call")
        store.put("a", "1")
        store.put("a", "2")
        store.compact(3, physical=True)
        probe.gate.set()
        probe.wait_for_revision(3)
    assert (probe.starts, probe.pairs) == ([("new", 3)], {b"a": b"2"})


def test_successor_waits_for_a_hung_call(path, probe, monkeypatch):
    """The store closes without it, and the next listener sees what it has stored."""
    monkeypatch.setattr(follower, "CLOSE_WAIT_S", 0.0)
    probe.drain_timeout_s = 0.0
    with revstore.open(path, probe=probe) as store:
        probe.hang(store)
    probe.ready_timeout_s = 0.05
    with revstore.open(path, probe=probe) as store:
        store.put("next", "")
        assert probe.resumes == 1
        probe.gate.set()
        probe.wait_for_revision(3)
    assert probe.changes == [(2, b"stuck", b""), (3, b"next", b"")]


@pytest.mark.parametrize("is_exact", [False, True])
def test_restore_starts_over(path, tmp_path, probe, is_exact):
    """The lost writes leave the listener too, and it then follows across the jump."""
    with revstore.open(path, probe=probe) as store:
        store.put("kept", "1")
        store.backup(tmp_path / "backup")
        store.put("lost", "2")
    restored = tmp_path / "restored"
    revstore.restore(tmp_path / "backup", restored, exact_revisions=is_exact)
    revstore.open(restored, probe=probe).close()
    with revstore.open(restored) as store:
        store.put("new", "3")
        revision = store.revision
    revstore.open(restored, probe=probe).close()
    assert [reason for reason, _ in probe.starts] == ["new", "diverged"]
    assert probe.pairs == {b"kept": b"1", b"new": b"3"}
    assert probe.changes[-1] == (revision, b"new", b"3")
    assert (revision == 3) == is_exact


@pytest.mark.parametrize("later_writes", [0, 1, 2])
def test_directory_that_went_back_starts_over(path, tmp_path, probe, later_writes):
    """An old copy is noticed, even once it has passed the listener's revision."""
    revstore.open(path, probe=probe).close()
    shutil.copytree(path, tmp_path / "copy")
    with revstore.open(path, probe=probe) as store:
        store.put("k", "lost")
    with revstore.open(tmp_path / "copy") as store:
        for _ in range(later_writes):
            store.put("k", "other")
    with revstore.open(tmp_path / "copy", probe=probe) as store:
        expected = contents(store)
    assert probe.starts[1:] == [("diverged", 1 + later_writes)]
    assert probe.pairs == expected


def test_another_store_starts_over(tmp_path, probe):
    """Stores with the same settings and the same last write are told apart."""
    for name in ("first", "second"):
        with revstore.open(tmp_path / name) as store:
            store.put(name, "")
            store.put("k", "v")
        revstore.open(tmp_path / name, probe=probe).close()
    assert probe.starts == [("new", 3), ("diverged", 3)]
    assert probe.pairs == {b"second": b"", b"k": b"v"}


def test_bad_cursor_is_reported(probe, caplog):
    """It is the listener's bug, so its data is left alone."""
    probe.cursor = 17
    revstore.open(":memory:", probe=probe).close()
    assert "resume() returned 17, which is no cursor" in caplog.text
    assert not probe.starts


def test_large_deletion_is_one_batch(probe):
    """Its revision is whole, although the watch machinery sends it in fragments."""
    keys = [b"%06d" % number + bytes(500) for number in range(10_000)]
    with revstore.open(":memory:", probe=probe) as store:
        for first in range(0, len(keys), 100):
            store.put_many(dict.fromkeys(keys[first : first + 100], b""))
        probe.wait_for_revision(store.revision)
        store.delete(prefix="")
    assert [change.key for change in probe.batches[-1]] == keys
    assert not probe.pairs


def test_listeners_of_entries_load_none_of_this(tmp_path):
    """The archive gets no thread and no watcher for changes."""
    program = f"""
import sys, revstore
with revstore.open(":memory:", archive="{tmp_path.as_uri()}/archive") as store:
    store.put("a", "1")
assert "revstore_member.changes" not in sys.modules
"""
    run_command(sys.executable, "-c", program)
