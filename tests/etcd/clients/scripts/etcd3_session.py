"""A session with the Python client etcd3 0.12."""

from __future__ import annotations

import importlib
import io
import queue
import sys
from typing import Any

from tests.etcd.clients.scripts.results import print_results, record, record_error

etcd3: Any = importlib.import_module("etcd3")
grpc: Any = importlib.import_module("grpc")
WAIT_S = 20


def keys_and_values(client: Any) -> None:
    for name in ("a", "b", "c"):
        record(f"put {name}", client.put(f"kv/{name}", f"value {name}").header.revision)
    record("prev", client.put("kv/a", "new", prev_kv=True).prev_kv.value)
    value, meta = client.get("kv/a")
    record("get", [value, meta.create_revision, meta.mod_revision, meta.version])
    record("get header", meta.response_header.revision)
    record("get serializable", client.get("kv/b", serializable=True)[0])
    record("get none", client.get("kv/none")[0])
    listed = client.get_prefix("kv/", sort_order="descend", sort_target="value")
    record("prefix", [[meta.key, value] for value, meta in listed])
    listed = client.get_prefix("kv/", keys_only=True)
    record("keys only", [[meta.key, value] for value, meta in listed])
    listed = client.get_range("kv/a", "kv/c", sort_order="ascend", sort_target="mod")
    record("range", [[meta.key, value] for value, meta in listed])
    record("all", client.get_all_response().count)
    record("put if not exists", client.put_if_not_exists("kv/a", "x"))
    record("put if not exists, new", client.put_if_not_exists("kv/d", "x"))
    record("replace", client.replace("kv/d", "x", "y"))
    record("replace, other", client.replace("kv/d", "x", "z"))
    record("delete", client.delete("kv/d"))
    record("delete none", client.delete("kv/d"))
    deleted = client.delete("kv/c", prev_kv=True, return_response=True)
    record("delete prev", [deleted.deleted, deleted.prev_kvs[0].value])
    record("delete prefix", client.delete_prefix("kv/").deleted)
    with record_error("empty key", grpc.RpcError):
        client.put("", "x")


def transactions(client: Any) -> None:
    txn = client.transactions
    client.put("t/a", "1")
    succeeded, responses = client.transaction(
        compare=[
            txn.value("t/a") == "1",
            txn.version("t/a") > 0,
            txn.create("t/none") == 0,
            txn.mod("t/a") != 1,
        ],
        success=[
            txn.put("t/b", "2"),
            txn.get("t/a"),
            txn.delete("t/a"),
            txn.txn([txn.value("t/a") == "1"], [txn.put("t/c", "3")], []),
        ],
        failure=[txn.put("t/b", "0")],
    )
    record("txn", [succeeded, responses[1][0][0], len(responses)])
    failed, _ = client.transaction(
        compare=[txn.value("t/a") < "1"], success=[], failure=[txn.put("t/d", "4")]
    )
    record("txn failed", failed)
    remaining = client.get_prefix("t/")
    record("after", [[meta.key, meta.mod_revision, value] for value, meta in remaining])


def leases(client: Any) -> None:
    lease = client.lease(600, lease_id=777)
    record("lease", [lease.id, lease.ttl, lease.granted_ttl])
    record("remaining", 590 < lease.remaining_ttl <= 600)
    client.put("l/a", "1", lease=lease)
    client.put("l/b", "1", lease=777)
    record("lease keys", sorted(lease.keys))
    record("refresh", [response.TTL for response in lease.refresh()])
    record("attached lease", client.get("l/a")[1].lease_id)
    lease.revoke()
    record("revoked", [client.get("l/a")[0], client.get("l/b")[0]])
    record("gone", client.get_lease_info(777).TTL)
    with record_error("unknown lease", grpc.RpcError):
        client.put("l/c", "1", lease=777)
    client.lease(600, lease_id=778)
    with record_error("lease exists", etcd3.exceptions.PreconditionFailedError):
        client.lease(600, lease_id=778)
    with client.lock("door", ttl=60) as lock:
        record("locked", lock.is_acquired())
        # Waiting for a lock fails with all tenacity versions that support Python 3.11.
        record("lock refresh", [response.TTL for response in lock.refresh()])
    record("unlocked", lock.is_acquired())


def watches(client: Any) -> None:
    # Filters are not tested, because they are broken in etcd3 itself.
    first = client.put("w/a", "1").header.revision
    client.put("w/b", "2")
    client.delete("w/a")
    events, cancel = client.watch_prefix("w/", start_revision=first, prev_kv=True)
    for number in range(3):
        event = next(events)
        fields = [event.key, event.value, event.mod_revision, event.prev_value]
        record(f"history {number}", [type(event).__name__, *fields])
    client.put("w/c", "3")
    record("live", next(events).value)
    cancel()
    responses: queue.Queue[Any] = queue.Queue()
    watch_id = client.add_watch_callback("w/cb", responses.put, start_revision=first)
    client.put("w/cb", "called")
    response = responses.get(timeout=WAIT_S)
    record("callback", [[e.key, e.value] for e in response.events])
    client.cancel_watch(watch_id)
    once = client.watch_once("w/cb", timeout=WAIT_S, start_revision=first)
    record("once", once.value)
    client.compact(first + 2)
    events, cancel = client.watch("w/b", start_revision=first)
    try:
        next(events)
    except etcd3.exceptions.RevisionCompactedError as error:
        record("compacted", error.compacted_revision - first)
    cancel()
    with record_error("compact again", grpc.RpcError):
        client.compact(first)
    client.compact(first + 3, physical=True)


def maintenance(client: Any) -> None:
    status = client.status()
    members = list(client.members)
    record("is leader", [status.leader.id == member.id for member in members])
    record("raft term", status.raft_term > 0)
    record("member", [[member.name, len(member.client_urls)] for member in members])
    record("active", list(members[0].active_alarms))
    client.defragment()
    record("hash", client.hash() > 0)
    record("no alarm", list(client.list_alarms()))
    raised = client.create_alarm(member_id=members[0].id)
    record("alarm", [alarm.alarm_type for alarm in raised])
    with record_error("no space", grpc.RpcError):
        client.put("m/full", "x")
    record("alarms", [alarm.alarm_type for alarm in client.list_alarms()])
    record("disarm", [alarm.alarm_type for alarm in client.disarm_alarm(members[0].id)])
    client.put("m/full", "x")
    with io.BytesIO() as target:
        client.snapshot(target)
        record("snapshot", len(target.getvalue()) % 512)
    with record_error("unknown member", grpc.RpcError):
        client.remove_member(12345)


def main() -> None:
    with etcd3.client(sys.argv[1], int(sys.argv[2]), timeout=WAIT_S) as client:
        keys_and_values(client)
        transactions(client)
        leases(client)
        watches(client)
        maintenance(client)
    print_results()


main()
