"""Policies and quotas in embedded and shared stores, and under the library's recipes."""

import pytest

import revstore
from revstore.errors import RefusedError
from revstore.interfaces.policy import Refusal
from revstore.recipes import Lock, Queue
from tests.plugins.member.policies.members import Rule, manager

pytestmark = pytest.mark.slow


def refuse_bad(write, store):
    if store.get(b"frozen") or any(put.value == b"bad" for put in write.puts):
        raise Refusal("no")


@pytest.mark.parametrize("shared", [False, True])
def test_policy_covers_each_write_of_a_program(tmp_path, shared):
    """A lock is released even while the policy refuses everything."""
    rule = Rule(refuse_bad)
    plugins = manager(mine=rule)
    with revstore.open(
        tmp_path, shared=shared, plugins=plugins, policy="mine"
    ) as store:
        for write in (
            lambda: store.put("k", "bad"),
            lambda: store.put("k", "bad", ttl_s=60),
            lambda: store.put_many({"j": "good", "k": "bad"}),
            lambda: store.txn([], [], [revstore.Put("k", "bad")]),
            lambda: Queue(store, "jobs").put("bad"),
        ):
            with pytest.raises(RefusedError, match=r"refused by policy mine: no$"):
                write()
        with Lock(store, "lock"):
            store.put("frozen", "yes")
        with pytest.raises(RefusedError), Lock(store, "lock"):
            pass
        assert [pair.key for pair in store.range(prefix="")] == [b"frozen"]
    assert rule.closes == 1


def test_quota_holds_for_a_shared_store_and_after_a_restore(tmp_path, cli):
    """The restored store counts the prefix again."""
    data, restored = tmp_path / "data", tmp_path / "restored"
    with revstore.open(data, shared="process") as store:
        store.put("p/a", "12")
        cli.run(f"ctl limit set --data-dir {data} --prefix p/ --keys 2")
        store.put("p/b", "")
        with pytest.raises(RefusedError):
            store.put("p/c", "")
        (quota,) = cli.json(f"ctl limit list --data-dir {data}")["quotas"]
        assert (quota["used_keys"], quota["used_bytes"]) == (2, 8)
        store.backup(tmp_path / "backup")
    revstore.restore(tmp_path / "backup", restored)
    with revstore.open(restored) as store:
        with pytest.raises(RefusedError, match="would hold 3 keys"):
            store.put("p/c", "")
        store.delete("p/a")
        store.put("p/c", "")


def test_workers_empty_a_queue_that_has_filled_its_prefix(tmp_path, cli):
    """A job that fails for good is parked, because moving it needs room."""
    with revstore.open(tmp_path, shared=True) as store:
        cli.run(f"ctl limit set --data-dir {tmp_path} --prefix jobs/ --keys 4")
        queue = Queue(store, "jobs", max_attempts=1)
        for value in "abc":
            queue.put(value)
        with pytest.raises(RefusedError):
            queue.put("d")
        queue.take(0).put_back()
        assert [job.value for job in queue.dead_jobs()] == [b"a"]
        for value in (b"b", b"c"):
            with queue.take(0) as job:
                assert job.value == value
        assert queue.take(0) is None
