"""The life cycle of a leader, observers, and registered keys."""

import asyncio
import threading
from contextlib import nullcontext, suppress
from itertools import count

import pytest

from revstore import Put, errors
from revstore.codecs import Json
from revstore.errors import OutcomeUnknown, Unavailable, UsageError
from revstore.recipes import (
    AsyncElection,
    CampaignCanceledError,
    Election,
    Lock,
    LockLostError,
    Registration,
)
from revstore_library.store.api_errors import typed_error
from revstore_library.store.background import AsyncFlow
from revstore_library.store.recipes.sync import registration
from tests.plugins.library.store.stores import (
    as_async,
    as_function,
    make_recipe,
    unwrapped,
)
from tests.support.process import wait_for

pytestmark = pytest.mark.slow
some_stores = pytest.mark.sample("*embedded-sync*", "*etcd-asyncio*")
TTL_S = 600
"""No lease expires by itself, however busy the machine is."""


def candidate(store):
    return make_recipe("Election", store, "e", ttl_s=TTL_S)


async def until(condition):
    while not await condition():  # noqa: ASYNC110 - the store has no such event
        await asyncio.sleep(0.01)


async def has_keys(store, number):
    return await store.count(prefix="e/") == number


@some_stores
async def test_run_through_terms(store):
    """The work ends with each term, waits its turn again, and resigns at ``cancel``."""
    election, terms, ended = candidate(store), asyncio.Queue(), []

    async def work(leadership):
        terms.put_nowait(leadership)
        try:
            await leadership.wait_lost()
        finally:
            ended.append(leadership)

    running = asyncio.create_task(election.run("a", as_function(store, work)))
    first = await terms.get()
    rival = asyncio.create_task(candidate(store).lead("b"))
    await until(lambda: has_keys(store, 2))
    await store.delete((await election.leader()).key)
    held = await rival
    await until(lambda: has_keys(store, 2))
    assert (ended, terms.empty()) == ([first], True)
    assert not await store.txn([first.holds], [Put("x", "")])
    await held.release()
    second = await terms.get()
    assert second.fence > held.fence > first.fence
    assert await store.txn([second.holds], [Put("x", "")])
    unwrapped(election).cancel()
    await running
    assert ended == [first, second]
    assert await has_keys(store, 0)


@pytest.mark.parametrize("cause", ["loss", "cancel", "task", "close"])
async def test_coroutine_is_cancelled(revstore_async_store, cause):
    """It need not look at ``lost``, and nobody succeeds it during its cleanup."""
    store, events = revstore_async_store, asyncio.Queue()
    election, may_end = AsyncElection(store, "e", ttl_s=TTL_S), asyncio.Event()

    async def work(_):
        try:
            events.put_nowait("began")
            await asyncio.Event().wait()
        finally:
            events.put_nowait("stopping")
            await may_end.wait()
            events.put_nowait("stopped")

    running = asyncio.create_task(election.run("a", work))
    assert await events.get() == "began"
    if cause == "loss":
        await store.delete(prefix="e/")
    elif cause == "close":
        await store.close()
    else:
        (election if cause == "cancel" else running).cancel()
    assert await events.get() == "stopping"
    if cause != "close":
        assert await has_keys(store, int(cause != "loss"))
    may_end.set()
    assert await events.get() == "stopped"
    if cause == "loss":
        assert await events.get() == "began"
        election.cancel()
    await asyncio.wait([running])
    assert running.cancelled() if cause == "task" else running.result() is None
    assert cause == "close" or await has_keys(store, 0)


async def test_stop_during_a_timeout():
    """The work is cancelled even if one of its own timeouts is just cancelling it."""
    stops = []

    async def work(_):
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                try:
                    await asyncio.Event().wait()
                finally:
                    stops[0]()
        await asyncio.sleep(0)
        pytest.fail("the work went on")

    await AsyncFlow.call_stoppable(work, None, stops.append)


UNKNOWN = OutcomeUnknown(errors.Code.UNAVAILABLE, "no response")


@pytest.mark.parametrize(
    ("error", "is_deposed", "starts_over"),
    [
        (None, False, False),
        (None, True, True),
        (KeyError(), False, False),
        (KeyError(), True, False),
        (errors.GuardFailedError(), False, False),
        (errors.GuardFailedError(), True, True),
        (errors.ClosedError("another store"), False, False),
        (errors.ClosedError("a mirror"), True, True),
        (errors.TOO_MANY_REQUESTS.fresh(), False, True),
        (UNKNOWN, False, True),
        (ExceptionGroup("", [UNKNOWN, Unavailable()]), False, True),
        (ExceptionGroup("", [UNKNOWN, KeyError()]), False, False),
    ],
)
def test_end_of_the_work(revstore_store, error, is_deposed, starts_over):
    """Only a loss or an outage starts the work over, and always in a new term."""
    store, fences = revstore_store, []

    def work(leadership):
        fences.append(leadership.fence)
        if len(fences) == 1 and is_deposed:
            store.delete(prefix="e/")
        if len(fences) == 1 and error is not None:
            raise error

    propagates = error is not None and not starts_over
    with pytest.raises(type(error)) if propagates else nullcontext():
        Election(store, "e").run("a", work)
    assert len(set(fences)) == len(fences) == 1 + starts_over
    assert store.count() == 0


def fail_calls(store, monkeypatch, failures):
    """Make the next call of each method in ``failures`` raise its error."""
    call = store._connection.call

    def fail(request):
        if error := failures.pop(request.method.path.rpartition("/")[2], None):
            raise error
        return call(request)

    monkeypatch.setattr(store._connection, "call", fail)


@pytest.mark.parametrize(
    "campaign",
    [lambda e: e.run("a", print), lambda e: e.campaign("a"), lambda e: e.lead("a")],
    ids=["run", "campaign", "lead"],
)
def test_interrupted_campaign_in_an_outage(revstore_store, monkeypatch, campaign):
    """The failure to withdraw does not replace Ctrl-C."""
    failures = {"Txn": KeyboardInterrupt(), "LeaseRevoke": Unavailable()}
    fail_calls(revstore_store, monkeypatch, failures)
    with pytest.raises(KeyboardInterrupt):
        campaign(Election(revstore_store, "e"))
    assert not failures


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, SystemExit])
def test_interrupted_work_in_an_outage(revstore_store, monkeypatch, interrupt):
    """A cleanup that fails does not make the work start over."""
    store, terms = revstore_store, count()

    def work(_):
        if next(terms) == 0:
            with store.lease(TTL_S):
                fail_calls(store, monkeypatch, {"LeaseRevoke": Unavailable()})
                raise interrupt

    with pytest.raises(interrupt):
        Election(store, "e").run("a", work)


@pytest.mark.parametrize(
    "refusal",
    [
        errors.RefusedError(errors.Code.FAILED_PRECONDITION, "the prefix is full"),
        typed_error(errors.NO_SPACE),
        typed_error(errors.DISK_FULL),
    ],
    ids=["quota", "space", "disk"],
)
def test_run_outlasts_a_full_store(revstore_store, monkeypatch, refusal):
    """Only its first campaign raises the refusal, which may be a mistake in the setup."""
    store, election, terms = revstore_store, Election(revstore_store, "e"), []
    failures = {"LeaseGrant": refusal}
    fail_calls(store, monkeypatch, failures)

    def work(leadership):
        terms.append(leadership)
        if len(terms) == 1:
            store.delete(prefix="e/")
            failures["LeaseGrant"] = refusal

    with pytest.raises(type(refusal)):
        election.run("a", work)
    election.run("a", work)
    assert (len(terms), failures) == (2, {})


def test_callbacks_end_blocked_work(revstore_store, revstore_expire_leases):
    """A callback runs once, also at a release, and even if another one fails."""
    election, calls = Election(revstore_store, "e", ttl_s=TTL_S), []

    def work(leadership):
        lost = threading.Event()
        leadership.on_lost(lambda: 1 / 0)
        leadership.on_lost(lambda: calls.append(leadership.fence))
        if not calls:
            leadership.on_lost(lost.set)
            revstore_expire_leases(revstore_store)
            lost.wait()

    election.run("a", work)
    assert len(calls) == len(set(calls)) == 2


@some_stores
async def test_cancel_a_campaign(store):
    """The candidate's key goes, and later campaigns are refused too."""
    held, election = await candidate(store).lead("a"), candidate(store)
    waiting = asyncio.create_task(election.campaign("b"))
    await until(lambda: has_keys(store, 2))
    unwrapped(election).cancel()
    for campaign in (waiting, election.lead("b")):
        with pytest.raises(CampaignCanceledError):
            await campaign
    assert await has_keys(store, 1)
    await held.release()


@some_stores
async def test_observe(store):
    """An observer sees each leader and value in order, and each time without one."""
    observer = unwrapped(candidate(store))
    leaders = as_async(observer.observe())
    assert await anext(leaders) is None
    first, second = await candidate(store).lead("a"), candidate(store)
    await first.proclaim("a2")
    await store.put("e/data", "not a candidate")
    assert not await second.campaign("loser", timeout_s=0)
    await first.release()
    with pytest.raises(LockLostError):
        await first.proclaim("a3")
    await second.campaign("b")
    await second.proclaim("b2")
    seen = [await anext(leaders) for _ in range(5)]
    assert [pair and pair.value for pair in seen] == [b"a", b"a2", None, b"b", b"b2"]
    assert seen[1].create_revision == first.fence
    await second.release()
    observer.cancel()
    assert [pair async for pair in leaders] in ([], [None])


def test_observer_outlasts_a_compaction(revstore_store):
    """It reads again, and its loop ends at the timeout and when the store closes."""
    store, election = revstore_store, Election(revstore_store, "e")
    leaders = election.observe()
    assert next(leaders) is None
    election.lead("a").release()
    election.campaign("b")
    store.compact()
    assert next(leaders).value == b"b"
    assert [pair.value for pair in election.observe(timeout_s=0)] == [b"b"]
    store.close()
    assert list(leaders) == []


def test_restored_key_does_not_revive_a_term(revstore_store):
    """A handle that knows of its loss stays deposed, whatever the store says."""
    leadership = Election(revstore_store, "e").lead("a")
    key_exists = leadership.holds
    # The renewals end as in an outage, while the store keeps the key.
    (lease_id,) = revstore_store.leases()
    revstore_store._connection.known_leases.note_ended(lease_id)
    assert revstore_store.txn([key_exists])
    assert not revstore_store.txn([leadership.holds])


def test_wait_lost(revstore_store, revstore_expire_leases):
    """A lock object answers only its holder."""
    lock = Lock(revstore_store, "a", ttl_s=TTL_S)
    with pytest.raises(UsageError, match="does not hold"):
        lock.wait_lost()
    lock.acquire()
    assert not lock.wait_lost(0.01)
    revstore_store.delete(prefix="a/")
    assert lock.wait_lost()
    lock.release()


@some_stores
async def test_registered_key_comes_back(store):
    """It has the latest value after each loss, and ``close`` leaves nothing behind."""
    numbers, leases = store.namespace("e/", Json(int)), set(await store.leases())
    async with make_recipe("Registration", numbers, "a", 1, ttl_s=TTL_S) as key:
        assert (await numbers.get("a")).value == 1
        await key.put(2)
        for lose in (lambda p: store.revoke(p.lease), lambda p: numbers.delete(p.key)):
            await lose(await numbers.get("a"))
            await until(lambda: has_keys(store, 1))
            assert (await numbers.get("a")).value == 2
            assert await key.wait_registered()
    assert not key.is_registered
    assert await has_keys(store, 0)
    assert set(await store.leases()) <= leases


def test_lease_that_expires_before_the_registration(revstore_store, monkeypatch):
    """The process is paused between the grant and the write."""
    store, claim_lease, paused = revstore_store, registration.claim_lease, []

    def claim_and_pause(*args):
        lease = claim_lease(*args)
        if not paused:
            paused.append(lease)
            store.revoke(lease.id)
        return lease

    monkeypatch.setattr(registration, "claim_lease", claim_and_pause)
    with Registration(store, "a", "value"):
        assert store.get("a").lease not in (0, paused[0].id)


def test_two_registrations_do_not_fight(revstore_store, caplog):
    """The newer one has the key, and the older one gets it back afterwards."""
    store = revstore_store
    with Registration(store, "a", "old") as old:
        with Registration(store, "a", "new"):
            wait_for(lambda: "another lease" in caplog.text, "the warning")
            assert not old.is_registered
        assert old.wait_registered()
    values = [event.value for event in store.history("a")]
    assert values == [b"old", b"new", None, b"old", None]


def test_registration_outlasts_errors(revstore_store, monkeypatch):
    """Failed attempts to come back are repeated, and a failed ``put`` changes nothing."""
    store, failures = revstore_store, count(-1)
    call = store._connection.call

    def fail_twice(request):
        if "Grant" in request.method.path and next(failures) < 1:
            raise Unavailable("no member")
        return call(request)

    with Registration(store, "a", "1") as key:
        monkeypatch.setattr(store._connection, "call", fail_twice)
        with pytest.raises(Unavailable):
            key.put("2")
        store.delete("a")
        assert wait_for(lambda: store.get("a"), "the key").value == b"1"
    with pytest.raises(UsageError, match="closed"):
        key.put("3")
