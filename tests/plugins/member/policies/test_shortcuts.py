"""Groups stay together, and writes far below a quota need no thread."""

from random import Random
from threading import Event

import pytest

from revstore import errors
from revstore.common.steps import finish
from revstore.proto import rpc_pb2
from revstore_member.replica.policies.operations import (
    plain_operations,
    read_operations,
)
from revstore_member.replica.policies.quotas import PrefixQuotas
from revstore_member.state.plans import plan_txn
from revstore_sim.batches import DirectBatch, DirectCall
from tests.plugins.member.policies.members import (
    PolicyMember,
    Rule,
    is_refusal,
    put_request,
    random_write,
    true_size,
)
from tests.support.members.featured import full_path
from tests.support.requests.ops import delete, put, txn


def begin_group(member, path, requests):
    """Serve calls together, without running the loop."""
    calls = [DirectCall({}) for _ in requests]
    messages = [request.SerializeToString() for request in requests]
    DirectBatch(calls).serve(member.table[full_path(path)], messages, try_batch=True)
    return calls


def begin_puts(member, *keys):
    return begin_group(member, "KV/Put", list(map(put_request, keys)))


def record_groups(member):
    """Return a list that gets the size of each group that is proposed."""
    sizes = []
    propose_group = member.replica.propose_group

    def record(tag, payloads, *rest):
        sizes.append(len(payloads))
        return propose_group(tag, payloads, *rest)

    member.replica.propose_group = record
    return sizes


def revisions(outcomes):
    return [rpc_pb2.PutResponse.FromString(each).header.revision for each in outcomes]


@pytest.mark.parametrize("has_rule", [False, True])
def test_accepted_group_is_proposed_as_one(start, has_rule):
    """Each call gets its own response, and the quotas start no thread."""
    member = start({"mine": Rule()} if has_rule else {})
    member.set_quota(b"p/", keys=100)
    member.settle()
    groups = record_groups(member)
    outcomes = member.finish(*begin_puts(member, b"p/a", b"p/b", b"p/c"))
    assert revisions(outcomes) == [2, 3, 4]
    assert groups == [3]
    assert member.replica.policies.queues[-1]._checker is None


def test_group_that_the_proposer_declines_is_proposed_write_by_write(start):
    """The order is kept."""
    member = start({"mine": Rule()})
    member.replica.propose_group = lambda *_: False
    assert revisions(member.finish(*begin_puts(member, b"a", b"b"))) == [2, 3]


def test_group_is_split_at_the_quota(start):
    """The writes that fit are applied."""
    member = start()
    member.set_quota(b"p/", keys=2)
    member.settle()
    outcomes = member.finish(*begin_puts(member, b"p/a", b"p/b", b"p/c", b"p/a"))
    assert revisions(outcomes[:2]) == [2, 3]
    assert is_refusal(outcomes[2])


def test_accepted_write_does_not_wait_for_the_rest_of_its_group(start):
    """Only the second write has a slow policy."""
    released = Event()
    member = start({"mine": Rule(lambda *_: released.wait() and None, [b"p/slow"])})
    member.set_quota(b"p/", keys=100)
    member.settle()
    member.awaits_policies = False
    fast, slow = begin_puts(member, b"p/fast", b"p/slow")
    member.settle()
    outcomes = fast.outcome, slow.outcome
    released.set()
    member.awaits_policies = True
    assert list(map(type, outcomes)) == [bytes, type(None)]
    assert revisions(member.finish(fast, slow)) == [2, 3]


def test_held_write_is_not_overtaken(start):
    """Otherwise the forecast would be for another order than that of the log."""
    member = start({"mine": Rule(prefixes=[b"p/slow"])})
    member.set_quota(b"p/", keys=100)
    member.settle()
    held, _ = begin_puts(member, b"p/held", b"p/slow")
    later = member.begin_put(b"p/later")
    assert revisions(member.finish(held, later)) == [2, 3]


@pytest.mark.parametrize("second", [b"p/b", b"p/slow"])
def test_stopping_fails_each_write_of_a_group(start, second):
    """The group is proposed already, or its first write is held."""
    member = start({"mine": Rule(prefixes=[b"p/slow"])})
    member.set_quota(b"p/", keys=100)
    member.settle()
    calls = begin_puts(member, b"p/a", second)
    member.replica.stop()
    assert [call.outcome for call in calls] == [errors.STOPPED] * 2
    assert not member.replica.busy()


def test_write_is_not_accepted_beside_a_batch(start):
    """The batch's forecast would lack it."""
    member = start()
    member.set_quota(b"p/", keys=3)
    assert member.takes(b"p/a")
    move = txn(delete(b"p/a"), put(b"p/b"), put(b"p/c"), put(b"p/d"))
    first = member.begin("KV/Txn", move)
    member.run_iteration()
    assert member.replica.policies.queues[-1]._batch is not None
    outcomes = member.finish(first, member.begin_put(b"p/e"))
    assert list(map(is_refusal, outcomes)) == [False, True]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_verdicts_are_those_of_the_full_check(tmp_path, seed, monkeypatch):
    """Random writes fill and empty two nested prefixes."""

    def run(name):
        random = Random(seed)
        member = PolicyMember(tmp_path / name).start_with()
        member.set_quota(b"p/", keys=14, bytes=1200)
        member.set_quota(b"p/q/", bytes=700)
        member.settle()
        verdicts = []
        for _ in range(150):
            verdicts.append(is_refusal(member.outcome(*random_write(random))))
            if random.random() < 0.02:
                assert member.takes_deletion(b"p/", b"p0")
        size = true_size(member.replica, b"p/")
        member.close()
        return verdicts, size

    def never(*_):
        return False

    verdicts, size = run("short")
    assert set(verdicts) == {False, True}
    monkeypatch.setattr(PrefixQuotas, "has_room", never)
    assert run("full") == (verdicts, size)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_overlapping_groups_never_overshoot(start, seed):
    """Some groups have the room, some need a check, and some wait for a policy."""
    random = Random(seed)
    member = start({"mine": Rule(prefixes=[b"p/q/1"])})
    replica = member.replica
    member.set_quota(b"p/", keys=9, bytes=700)
    member.set_quota(b"r/", keys=1000)
    groups = record_groups(member)
    sizes = []
    replica.events.entries_applied.add(lambda: sizes.append(true_size(replica, b"p/")))
    calls = []
    for _ in range(100):
        path = random.choice(["KV/Put", "KV/Txn"])
        writes = [random_write(random) for _ in range(6)]
        if requests := [request for kind, request in writes if kind == path]:
            calls += begin_group(member, path, requests)
        if random.random() < 0.1:
            member.begin("KV/Txn", txn(delete(b"\0", b"\0")))
        random.choice([member.run_iteration, member.settle, replica.pump])()
    assert any(map(is_refusal, member.finish(*calls)))
    assert groups
    assert max(size.keys for size in sizes) <= 9
    assert max(size.bytes for size in sizes) <= 700


def test_plain_operations_are_those_that_a_read_gives(start):
    """Whatever the shortcut does not decline, it gets right."""
    view = start().replica.store.view()
    random = Random(1)
    writes = [random_write(random) for _ in range(300)]
    plans = [plan_txn(request) for path, request in writes if path == "KV/Txn"]
    plain = [plan for plan in plans if plain_operations(plan)]
    assert 20 < len(plain) < len(plans)
    for plan in plain:
        assert plain_operations(plan) == finish(read_operations(plan, view))
