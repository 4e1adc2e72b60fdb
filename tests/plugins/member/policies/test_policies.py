"""What a member shows its policies, and what it does with their verdicts."""

from threading import Event

import pytest

from revstore import errors
from revstore.errors import PluginError
from revstore.interfaces.policy import (
    TIMEOUT_S,
    DeleteOperation,
    PutOperation,
    Refusal,
    WriteRequest,
)
from revstore.proto import rpc_pb2, v3election_pb2, v3lock_pb2
from revstore_member.replica.policies import policy_queue
from tests.plugins.member.policies.members import Rule, is_refusal
from tests.support.requests.ops import delete, get, nested, put, txn


def refuse(write, store):
    raise Refusal("never")


def refuse_bad(write, store):
    if any(each.value == b"bad" for each in write.puts):
        raise Refusal("it is bad")


def test_member_without_policies_has_nothing_to_ask(start):
    """Neither another role nor a write builds the part."""
    member = start()
    member.ok("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="reader"))
    assert member.takes(b"k")
    assert member.replica.policies is None


def test_refusal_has_its_reason_and_stays_out_of_the_log(start):
    """The error names the policy, and the next write is judged by itself."""
    member = start({"mine": Rule(refuse_bad)})
    index = member.replica.wal.last_index()
    (error,) = member.finish(member.begin_put(b"k", b"bad"))
    assert error == errors.refused_by_policy("mine", "it is bad")
    assert member.replica.wal.last_index() == index
    assert member.takes(b"k", b"good")


def test_reason_is_short_printable_text(start):
    """It has to fit into a header."""

    def quote(write, store):
        raise Refusal("a\r\n\udcff" + "x" * 100_000)

    member = start({"mine": Rule(quote)})
    (error,) = member.finish(member.begin_put(b"k"))
    assert error.message.startswith(r"revstore: refused by policy mine: a\r\n\udcffxx")
    assert len(error.message.encode()) < 1000


def test_policy_sees_the_user_and_every_branch(start):
    """Operations outside its prefixes are left out, and so are forbidden writes."""
    rule = Rule(prefixes=[b"p/"])
    member = start({"mine": rule})
    member.enable_auth("ann")
    deep = nested(nested(put(b"p/3", b"c")), failure=[delete(b"a", b"z")])
    request = txn(
        put(b"p/1", b"a"), put(b"q"), get(b"p/"), failure=[deep, delete(b"r")]
    )
    request.failure[0].request_txn.failure[0].request_delete_range.range_end = b"p/0"
    assert isinstance(member.outcome("KV/Txn", request, member.login("ann")), bytes)
    puts = [PutOperation(b"p/1", b"a"), PutOperation(b"p/3", b"c")]
    assert rule.writes == [WriteRequest("ann", puts, [DeleteOperation(b"a", b"p/0")])]
    assert member.outcome("KV/Txn", request, {}) == errors.USER_EMPTY
    assert member.takes(b"q")
    assert member.takes_txn(nested(put(b"q")), get(b"p/"))
    assert len(rule.writes) == 1


def test_touches_agrees_with_the_keys_in_a_range():
    """All ranges and prefixes over a small alphabet are tried."""
    texts = [bytes([a, b][:n]) for a in b"\0a\xff" for b in b"\0a\xff" for n in (1, 2)]
    keys = [*texts, *(text + b"\0" for text in texts)]
    for key in texts:
        for end in [b"", *texts]:
            deleted = [k for k in keys if key <= k and (end == b"\0" or k < end)]
            for prefix in [b"", *texts]:
                expected = any(
                    k.startswith(prefix) for k in (deleted if end else [key])
                )
                assert DeleteOperation(key, end).touches(prefix) == expected


def test_kept_value_and_lease_are_shown(start):
    """A policy sees what the key will have."""
    rule = Rule()
    member = start({"mine": rule})
    member.grant(7)
    assert member.takes(b"k", b"old")
    assert member.takes(b"k", lease=7, ignore_value=True)
    assert member.takes(b"k", b"new", ignore_lease=True)
    shown = [(each.value, each.lease) for write in rule.writes for each in write.puts]
    assert shown == [(b"old", 0), (b"old", 7), (b"new", 7)]
    absent = member.begin_put(b"absent", ignore_value=True)
    assert member.finish(absent) == [errors.KEY_NOT_FOUND]


@pytest.mark.parametrize("path", ["KV/Put", "KV/Txn"])
def test_each_write_of_a_group_gets_its_own_verdict(start, path):
    """Calls that arrive together, and that a kernel decodes, are checked too."""
    member = start({"mine": Rule(refuse_bad, [b"p"])})
    pairs = [(b"p1", b"good"), (b"p2", b"bad"), (b"q", b"bad")]
    requests = [txn(put(*pair)) for pair in pairs]
    if path == "KV/Put":
        requests = [each.success[0].request_put for each in requests]
    outcomes = member.finish(*member.batch(path, requests))
    assert list(map(is_refusal, outcomes)) == [False, True, False]
    assert member.replica.store.get(b"p2") is None


def test_policies_are_asked_in_order_until_one_refuses(start):
    """Each is closed once."""
    first, second = Rule(refuse_bad), Rule(refuse)
    member = start({"first": first, "second": second})
    outcomes = member.finish(member.begin_put(b"k", b"bad"), member.begin_put(b"k"))
    assert ["first" in outcomes[0].message, "second" in outcomes[1].message] == [
        True
    ] * 2
    assert (len(first.writes), len(second.writes)) == (2, 1)
    member.close()
    assert (first.closes, second.closes) == (1, 1)


def test_locks_and_elections_are_asked_about_but_their_ends_are_not(start):
    """``Unlock`` is no way to delete other data, and maintenance is never shown."""
    rule = Rule()
    member = start({"mine": rule})
    lock, election = "/v3lockpb.Lock/", "/v3electionpb.Election/"
    for lease in (1, 2, 3, 4):
        member.grant(lease, 5 if lease == 4 else 1000)
    assert not member.procedure(
        lock + "Lock", v3lock_pb2.LockRequest(name=b"l", lease=1)
    )
    campaign = v3election_pb2.CampaignRequest(name=b"e", lease=2)
    assert not member.procedure(election + "Campaign", campaign)
    leader = {"name": b"e", "key": b"e/2", "rev": member.replica.store.revision}
    for key, lease in [(b"data", 0), (b"mutex", 3), (b"revoked", 3), (b"expires", 4)]:
        assert member.takes(key, lease=lease)

    rule.decide = refuse
    for path, request in [
        (lock + "Lock", v3lock_pb2.LockRequest(name=b"other", lease=1)),
        (lock + "Unlock", v3lock_pb2.UnlockRequest(key=b"data")),
        (election + "Campaign", v3election_pb2.CampaignRequest(name=b"f", lease=2)),
        (election + "Proclaim", v3election_pb2.ProclaimRequest(leader=leader)),
    ]:
        assert is_refusal(member.procedure(path, request)), path
    assert not member.takes_deletion(b"absent")
    assert not member.takes_deletion(b"mutex", b"mutey")
    assert not member.takes_txn(delete(b"mutex"), delete(b"data"))
    assert not member.takes_txn(delete(b"mutex"), delete(b"absent"))

    rule.writes.clear()
    for _ in range(2):  # The second time, both are gone.
        assert not member.procedure(
            lock + "Unlock", v3lock_pb2.UnlockRequest(key=b"l/1")
        )
        resign = v3election_pb2.ResignRequest(leader=leader)
        assert not member.procedure(election + "Resign", resign)
    assert member.takes_deletion(b"mutex")
    member.ok("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=3))
    member.advance(7)
    member.ok("KV/Compact", rpc_pb2.CompactionRequest(revision=3))
    member.ok("Maintenance/Alarm", rpc_pb2.AlarmRequest(action="ACTIVATE", alarm=1))
    member.enable_auth("ann")
    assert rule.writes == []
    keys = (b"l/1", b"e/2", b"mutex", b"revoked", b"expires", b"data")
    assert [key for key in keys if member.replica.store.get(key)] == [b"data"]


def test_policy_reads_the_store(start):
    """It can read outside its prefixes."""
    seen = []

    def read(write, store):
        seen.extend(map(store.get, (b"a/1", b"a/2", b"a", b"")))
        seen.extend([store.items(b"a/", 5), store.items(b"", 1, b"a/2")])
        seen.extend([store.items(b"a/", 0), store.items(b"a/", 5, b"b")])

    member = start({"mine": Rule(read, [b"p"])})
    assert member.takes_txn(put(b"a/1", b"x"), put(b"a/2"), put(b"b"))
    assert member.takes(b"p")
    pairs = [(b"a/1", b"x"), (b"a/2", b"")]
    assert seen == [b"x", b"", None, None, pairs, pairs[1:], [], []]


def fail_with(error):
    def decide(write, store):
        raise error

    return decide


@pytest.mark.parametrize(
    "decide",
    [
        fail_with(ValueError("secret")),
        fail_with(SystemExit(1)),
        fail_with(errors.StorageError("secret")),
        lambda write, store: False,
        lambda write, store: "secret",
        lambda write, store: store.get("text"),
        lambda write, store: store.size_after(b""),
    ],
)
def test_failing_policy_refuses_and_is_asked_again(start, decide):
    """The client does not get the exception's text."""
    rule = Rule(decide)
    member = start({"mine": rule})
    (error,) = member.finish(member.begin_put(b"k"))
    assert is_refusal(error)
    assert "it failed with" in error.message
    assert "secret" not in error.message
    rule.decide = refuse_bad
    assert member.takes(b"k")


def hang_on(member, entered, key):
    """Let a check hang until it is abandoned, and return the write's outcome."""
    member.awaits_policies = False
    entered.clear()
    call = member.begin_put(key)
    member.settle()
    assert entered.wait(60)
    member.advance(TIMEOUT_S - 0.2)
    assert call.outcome is None
    assert member.takes(b"elsewhere")
    member.advance(0.5)
    member.awaits_policies = True
    return call.outcome


def test_hanging_policy_refuses_and_the_member_goes_on(start, monkeypatch):
    """Other writes get a new thread, until too many hang."""
    monkeypatch.setattr(policy_queue, "HUNG_THREADS_MAX", 2)
    entered, released = Event(), Event()

    def hang(write, store):
        if write.puts[0].key == b"p/hang":
            entered.set()
            released.wait()

    member = start({"mine": Rule(hang, [b"p/"])})
    timed_out = errors.refused_by_policy("mine", policy_queue.TIMED_OUT)
    assert hang_on(member, entered, b"p/hang") == timed_out
    assert member.takes(b"p/other")
    assert hang_on(member, entered, b"p/hang") == timed_out
    assert not member.takes(b"p/other")
    released.set()
    for checker in member.replica.policies.queues[0]._hung:
        checker.stop(60)
    assert member.takes(b"p/other")
    assert member.replica.store.get(b"p/hang") is None


@pytest.mark.slow
def test_endless_loop_is_interrupted(start):
    """It would otherwise keep a processor busy for good."""
    entered, ended = Event(), Event()

    def spin(write, store):
        entered.set()
        try:
            while True:
                pass
        finally:
            ended.set()

    member = start({"mine": Rule(spin, [b"p/"])})
    assert is_refusal(hang_on(member, entered, b"p/"))
    assert ended.wait(60)


def test_stopping_fails_the_writes_that_wait(start):
    """That includes the one that is being checked."""
    released = Event()
    member = start({"mine": Rule(lambda write, store: released.wait() and None)})
    member.awaits_policies = False
    calls = [member.begin_put(b"a")]
    member.settle()
    calls.append(member.begin_put(b"b"))
    assert member.replica.busy()
    member.replica.stop()
    released.set()
    assert [call.outcome for call in calls] == [errors.STOPPED] * 2
    assert not member.replica.busy()


@pytest.mark.parametrize("when_full", ["refuse", "compact"])
def test_refused_write_costs_neither_an_alarm_nor_history(start, when_full):
    """A write without room is tried on the policies first."""
    rule = Rule(refuse, [b"p/"])
    member = start({"mine": rule}, quota_bytes=1 << 20, when_full=when_full)
    for _ in range(3):
        assert member.takes(b"k", bytes(200_000))
    member.advance(6)
    compacted = member.replica.store.compact_revision
    assert not member.takes(b"p/large", bytes(600_000))
    member.advance(1)
    assert not member.replica.alarms.any
    assert member.replica.store.compact_revision == compacted

    rule.decide = refuse_bad
    (outcome,) = member.finish(member.begin_put(b"p/large", bytes(600_000)))
    if when_full == "refuse":
        assert outcome == errors.NO_SPACE
    else:
        assert isinstance(outcome, bytes)
        assert member.replica.store.compact_revision > compacted


@pytest.mark.parametrize("prefixes", [b"p/", b"", "p/", "", ["p/"], None])
def test_invalid_prefixes_stop_the_start(start, prefixes):
    """Such a policy would cover nothing."""
    rule = Rule(prefixes=prefixes)
    with pytest.raises(
        PluginError, match="'mine': prefixes must be a sequence of bytes"
    ):
        start({"mine": rule})
    assert rule.closes == 1


def test_no_policy_takes_the_name_of_the_quotas(start):
    """Refusals could not be told apart, and the metrics would have each series twice."""
    with pytest.raises(PluginError, match="another name"):
        start({"quota": Rule()})
