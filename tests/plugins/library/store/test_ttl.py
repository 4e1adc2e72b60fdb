"""Keys that expire: ``ttl_s`` in every kind of store."""

import time
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

import revstore
from revstore.errors import UsageError
from revstore.recipes import Lock, Queue
from revstore_library.store import ttl_leases
from revstore_library.store.ttl_leases import DEADLINE_IDS, TICKS_PER_S, deadline_tick
from tests.support.sharer import Sharer

HOUR = 3600


@pytest.fixture
def clock(monkeypatch):
    """This process's wall clock, which stands still until a test changes ``now``."""
    clock = SimpleNamespace(now=time.time())
    monkeypatch.setattr(ttl_leases, "unix_time", lambda: clock.now)
    return clock


def keys(store):
    return [pair.key.decode() for pair in store.range()]


@given(st.floats(1e9, 4e9), st.floats(1e-6, ttl_leases.TTL_MAX_S))
def test_deadlines_are_rounded_up_a_little(now, ttl_s):
    """No key expires early or much too late, and each deadline has an ID."""
    tick = deadline_tick(now, ttl_s)
    assert 0 <= tick / TICKS_PER_S - (now + ttl_s) <= max(ttl_s / 1000, 1 / TICKS_PER_S)
    assert DEADLINE_IDS[tick] < 1 << 63


@pytest.mark.parametrize("ttl_s", [1, 124, 125, HOUR, 1e7])
def test_pending_deadlines_are_bounded(ttl_s):
    """However often a key is overwritten, few leases exist at a time."""
    times = (2e9 + ttl_s * step / 5000 for step in range(5000))
    assert len({deadline_tick(now, ttl_s) for now in times}) <= 2001


def test_stored_ids_keep_their_meaning():
    """Data directories hold these numbers."""
    assert DEADLINE_IDS[deadline_tick(0x6000_0000, 1)] == 0x7D3A_5C46_0000_0010
    assert ttl_leases.CLAIM_IDS[-1] == 0x7D3A_5C60_FFFF_FFFF


async def test_writes_share_a_lease(store, clock):
    """Each write takes a TTL, the next write replaces it, and a lost lease is regranted."""
    await store.put("a", "1", ttl_s=HOUR)
    assert (await store.put("a", "2", ttl_s=HOUR, prev_kv=True)).prev.value == b"1"
    assert await store.replace("b", "", if_revision=0, ttl_s=HOUR)
    assert not await store.replace("b", "", if_revision=0, ttl_s=HOUR)
    result = await store.put_many({"c": "", "d": ""}, ttl_s=HOUR)
    assert (await store.get("c")).mod_revision == result.revision
    await store.put("d", "")
    lease = await store.time_to_live((await store.get("a")).lease, keys=True)
    assert sorted(lease.keys) == [b"a", b"b", b"c"]
    assert HOUR <= lease.granted_ttl_s <= HOUR + 4
    await store.delete(start="b")
    await store.revoke(lease.id)
    await store.put("a", "3", ttl_s=HOUR)
    await store.revoke((await store.get("a")).lease)


async def test_a_keys_lease_does_not_reach_its_neighbours(store, clock):
    """Ending or extending one session must not do the same to all of that moment."""
    await store.put("ada", "", ttl_s=HOUR)
    await store.put("grace", "", ttl_s=HOUR)
    lease = (await store.get("ada")).lease
    with pytest.raises(UsageError, match=r"2 keys .* call delete"):
        await store.revoke(lease)
    with pytest.raises(UsageError, match="write the key again"):
        await store.keep_alive(lease)
    assert (await store.delete("ada")).deleted == 1
    assert (await store.get("grace")).lease == lease
    await store.revoke(lease)


def test_bad_ttls(revstore_store):
    """Nothing is written."""
    for ttl_s in (0, -1, float("nan"), float("inf"), "60", True):
        with pytest.raises(UsageError, match="positive number of seconds"):
            revstore_store.put("a", "", ttl_s=ttl_s)
    with pytest.raises(UsageError, match="not both"):
        revstore_store.put("a", "", ttl_s=1, lease=1)
    assert keys(revstore_store) == revstore_store.leases() == []


@pytest.mark.parametrize("shared", [False, True])
def test_deadlines_survive_closing(tmp_path, clock, monkeypatch, shared):
    """Exactly the expired keys are gone when ``open`` returns; explicit leases stay."""
    monkeypatch.setattr("revstore_library.embedded.deadlines.BATCH_LEASES_MAX", 2)
    with revstore.open(tmp_path, shared=shared) as store:
        store.put("leased", "", lease=store.lease(HOUR))
        for hours in range(1, 8):
            store.put(f"{hours}", "", ttl_s=hours * HOUR)
    clock.now += 6 * HOUR - 300
    with revstore.open(tmp_path, shared=shared) as store, store.watch() as watcher:
        assert keys(store) == ["6", "7", "leased"]
        assert store.time_to_live(store.get("6").lease).ttl_s < 330
        store.put("7", "", ttl_s=600)
        clock.now += 601
        assert [next(watcher).key for _ in range(3)] == [b"7", b"6", b"7"]
        assert keys(store) == ["leased"]


@pytest.mark.slow
@pytest.mark.parametrize("end", [Sharer.exit, Sharer.kill])
def test_deadlines_survive_a_takeover(tmp_path, clock, end):
    """That holds for the writes of the owner, an attached process and a client."""
    with Sharer(tmp_path) as owner, revstore.open(tmp_path, shared=True) as store:
        owner.evaluate(f"store.put('owner', '', ttl_s={HOUR}).revision")
        store.put("attached", "", ttl_s=HOUR)
        with revstore.connect(f"shared://{tmp_path}") as client:
            client.put("client", "", ttl_s=HOUR)
        store.put("later", "", ttl_s=3 * HOUR)
        clock.now += 2 * HOUR
        end(owner)
        assert keys(store) == ["later"]


@pytest.mark.slow
@pytest.mark.parametrize(("end", "shared"), [(Sharer.exit, False), (Sharer.kill, True)])
def test_claims_end_with_the_last_process(tmp_path, end, shared):
    """A short program gets a dead one's lock and job. A client may still be alive."""
    recipes = "__import__('revstore.recipes').recipes"
    with Sharer(tmp_path) as owner, revstore.connect(f"shared://{tmp_path}") as client:
        Queue(client, "jobs").put("")
        assert Lock(client, "alive", ttl_s=HOUR).acquire()
        owner.evaluate(f"{recipes}.Lock(store, 'dead', ttl_s={HOUR}).acquire()")
        owner.evaluate(f"{recipes}.Queue(store, 'jobs', ttl_s={HOUR}).take().value")
        end(owner)
        with revstore.open(tmp_path, shared=shared) as store:
            assert Lock(store, "dead").acquire(0)
            assert Queue(store, "jobs").take(0).attempts == 2
            assert not Lock(store, "alive").acquire(0)


@pytest.mark.slow
@pytest.mark.parametrize("url", ["http", "etcd"])
def test_another_clients_deadline_is_recognized(url, request, clock):
    """Nor is a key deleted that the writer adds while the revocation is under way."""
    urls = request.getfixturevalue("etcd_url" if url == "etcd" else "server_urls")
    url = urls if url == "etcd" else urls[url]
    with revstore.connect(url) as writer, revstore.connect(url) as other:
        writer.delete(prefix="")
        writer.put("ada", "", ttl_s=HOUR)
        lease, call = other.get("ada").lease, other._connection.call

        def write_meanwhile(request):
            response = call(request)
            writer.put("grace", "", ttl_s=HOUR)
            return response

        with patch.object(other._connection, "call", write_meanwhile):
            other.revoke(lease)
        assert keys(other) == ["grace"]
        writer.put("edsger", "", ttl_s=HOUR)
        for refused in (other.revoke, other.keep_alive):
            with pytest.raises(UsageError, match="written with ttl_s"):
                refused(lease)


def test_an_unmarked_id_may_be_a_deadline(revstore_store):
    """Stored keys have such deadlines, but any program may also have such a lease."""
    store, lease_id = revstore_store, ttl_leases.SERVER_IDS[0]
    store.lease(HOUR, lease_id=lease_id)
    for key in "ab":
        store.put(key, "", lease=lease_id)
    assert store.keep_alive(lease_id) == HOUR
    with pytest.raises(UsageError, match="2 keys"):
        store.revoke(lease_id)
    store.delete("a")
    store.revoke(lease_id)
    assert store.leases() == []


def test_no_granted_lease_looks_like_a_deadline(revstore_store):
    """Whatever ID the store assigns, its keys can be revoked together."""
    store = revstore_store
    unlucky = ttl_leases.MARKED_IDS[0]
    store.run(lambda replica: setattr(replica.lessor, "make_id", lambda: unlucky))
    lease_id = store.lease(HOUR).id
    for key in "ab":
        store.put(key, "", lease=lease_id)
    store.revoke(lease_id)
    assert keys(store) == store.leases() == []
