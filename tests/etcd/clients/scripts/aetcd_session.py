"""A session with the Python client aetcd 1.0."""

from __future__ import annotations

import asyncio
import importlib
import io
import sys
from typing import Any

from tests.etcd.clients.scripts.results import print_results, record, record_error

aetcd: Any = importlib.import_module("aetcd")
WAIT_S = 20


def fields(kv: Any) -> list[Any]:
    """Return a key-value pair's fields, except for the random lease ID."""
    return [kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version]


async def keys_and_values(client: Any) -> None:
    for name in (b"a", b"b", b"c"):
        put = await client.put(b"kv/" + name, b"value " + name)
        record(f"put {name!r}", put.header.revision)
    record("prev", fields((await client.put(b"kv/a", b"new", prev_kv=True)).prev_kv))
    record("get", fields(await client.get(b"kv/a")))
    record("get serializable", fields(await client.get(b"kv/b", serializable=True)))
    record("get none", await client.get(b"kv/none"))
    selected = await client.get_prefix(
        b"kv/", sort_order="descend", sort_target="version", keys_only=True
    )
    record("prefix", [selected.count, selected.more, *map(fields, selected)])
    selected = await client.get_range(b"kv/a", b"kv/c")
    record("range", [fields(pair) for pair in selected])
    record("all", (await client.get_all()).count)
    record("replace", await client.replace(b"kv/a", b"new", b"newer"))
    record("replace, other", await client.replace(b"kv/a", b"new", b"x"))
    deleted = await client.delete(b"kv/b", prev_kv=True)
    record("delete", [deleted.deleted, fields(deleted.prev_kv)])
    record("delete none", await client.delete(b"kv/b"))
    deleted = await client.delete_range(b"kv/a", b"kv/b")
    record("delete range", deleted.deleted)
    record("delete prefix", (await client.delete_prefix(b"kv/")).deleted)
    with record_error("empty key", aetcd.ClientError):
        await client.put(b"", b"x")


async def transactions(client: Any) -> None:
    txn = client.transactions
    await client.put(b"t/a", b"1")
    succeeded, responses = await client.transaction(
        compare=[
            txn.value(b"t/a") == b"1",
            txn.version(b"t/a") > 0,
            txn.create(b"t/none") == 0,
        ],
        success=[txn.put(b"t/b", b"2"), txn.get(b"t/a"), txn.delete(b"t/a")],
        failure=[txn.put(b"t/b", b"0")],
    )
    record("txn", [succeeded, responses[1][0][0], len(responses)])
    failed, _ = await client.transaction(
        compare=[txn.value(b"t/a") < b"1"], success=[], failure=[txn.put(b"t/d", b"4")]
    )
    record("txn failed", failed)
    record("after", [fields(pair) for pair in await client.get_prefix(b"t/")])


async def leases(client: Any) -> None:
    lease = await client.lease(600, lease_id=777)
    record("lease", [lease.id, lease.ttl, await lease.granted_ttl()])
    record("remaining", 590 < await lease.remaining_ttl() <= 600)
    await client.put(b"l/a", b"1", lease=lease)
    await client.put(b"l/b", b"1", lease=777)
    record("lease keys", sorted(await lease.keys()))
    record("refresh", (await lease.refresh()).TTL)
    await lease.revoke()
    record("revoked", [await client.get(b"l/a"), await client.get(b"l/b")])
    record("gone", (await client.get_lease_info(777)).TTL)
    with record_error("unknown lease", aetcd.ClientError):
        await client.put(b"l/c", b"1", lease=777)
    async with client.lock(b"door", ttl=60) as lock:
        record("locked", await lock.is_acquired())
        other = client.lock(b"door", ttl=60)
        record("other", await other.acquire(timeout=0))
        record("lock refresh", (await lock.refresh()).TTL)
    record("unlocked", await lock.is_acquired())
    holder = client.lock(b"gate", ttl=60)
    await holder.acquire()
    waiting = asyncio.create_task(client.lock(b"gate", ttl=60).acquire(timeout=WAIT_S))
    await holder.release()
    record("handed over", await waiting)


async def watches(client: Any) -> None:
    first = (await client.put(b"w/a", b"1")).header.revision
    await client.put(b"w/b", b"2")
    await client.delete(b"w/a")
    watch = await client.watch_prefix(b"w/", start_revision=first, prev_kv=True)
    events = aiter(watch)
    selected = [await anext(events) for _ in range(3)]
    record("history", [[str(e.kind), *fields(e.kv)] for e in selected])
    await client.put(b"w/c", b"3")
    record("live", fields((await anext(events)).kv))
    await watch.cancel()
    watch = await client.watch(
        b"w/a", start_revision=first, kind=aetcd.rtypes.EventKind.DELETE
    )
    record("filtered", str((await anext(aiter(watch))).kind))
    await watch.cancel()
    once = await client.watch_once(b"w/b", timeout=WAIT_S, start_revision=first)
    record("once", fields(once.kv))
    await client.compact(first + 2, physical=True)
    watch = await client.watch(b"w/b", start_revision=first)
    try:
        await anext(aiter(watch))
    except aetcd.RevisionCompactedError as error:
        record("compacted", error.compacted_revision - first)
    with record_error("compact again", aetcd.ClientError):
        await client.compact(first)


async def maintenance(client: Any) -> None:
    status = await client.status()
    members = [member async for member in client.members()]
    record("is leader", [status.leader.id == member.id for member in members])
    record("raft term", status.raft_term > 0)
    record("member", [[member.name, len(member.client_urls)] for member in members])
    await client.defragment()
    record("hash", await client.hash() > 0)
    record("no alarm", [alarm.alarm_type async for alarm in client.list_alarms()])
    raised = await client.create_alarm(members[0].id)
    record("alarm", [alarm.alarm_type for alarm in raised])
    with record_error("no space", aetcd.ClientError):
        await client.put(b"m/full", b"x")
    await client.disarm_alarm(members[0].id)
    await client.put(b"m/full", b"x")
    with io.BytesIO() as target:
        await client.snapshot(target)
        record("snapshot", len(target.getvalue()) % 512)
    with record_error("unknown member", aetcd.ClientError):
        await client.remove_member(12345)


async def main() -> None:
    host, port = sys.argv[1], int(sys.argv[2])
    async with aetcd.Client(host=host, port=port, timeout=WAIT_S) as client:
        await keys_and_values(client)
        await transactions(client)
        await leases(client)
        await watches(client)
        await maintenance(client)
    print_results()


asyncio.run(main())
