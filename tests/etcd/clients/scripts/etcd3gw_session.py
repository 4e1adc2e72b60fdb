"""A session with etcd3gw, OpenStack's client for etcd's JSON API."""

from __future__ import annotations

import importlib
import json
import sys
from typing import Any

etcd3gw: Any = importlib.import_module("etcd3gw")


def session(host: str, port: str) -> dict[str, object]:
    """Use keys, leases, locks, transactions and watches, and return the results."""
    client = etcd3gw.client(host=host, port=int(port), timeout=20)
    results: dict[str, object] = {
        "status": sorted(client.status()),
        "members": len(client.members()),
        "put": client.put("a", "1"),
        "get": client.get("a"),
        "create": client.create("b", "1"),
        "create twice": client.create("b", "2"),
        "replace": client.replace("b", "1", "3"),
        "prefix": [value for value, _ in client.get_prefix("b")],
        "all": len(client.get_all()),
        "delete": client.delete("a"),
        "delete twice": client.delete("a"),
    }
    lease = client.lease(ttl=60)
    client.put("c", "1", lease=lease)
    results["lease keys"] = lease.keys()
    results["refresh"] = lease.refresh()
    results["revoke"] = lease.revoke()
    results["key deleted"] = client.get("c")
    with client.lock("job", ttl=60) as lock:
        results["acquired"] = lock.is_acquired()
    results["released"] = lock.is_acquired()
    events, cancel = client.watch("w", start_revision=1)
    client.put("w", "1")
    results["watch"] = next(events)["kv"]["value"]
    cancel()
    return results


if __name__ == "__main__":
    output = session(*sys.argv[1:])
    sys.stdout.write(json.dumps(output, default=bytes.decode) + "\n")
