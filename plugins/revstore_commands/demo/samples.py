"""Sample keys and light traffic for ``revstore demo``."""

from __future__ import annotations

import asyncio
import json
import math
from contextlib import suppress
from random import Random

from revstore.client import AsyncClient
from revstore.errors import RevstoreError

TICK_S = 0.25
TICKS = 14_400
"""The traffic ends after an hour, because the demo never compacts its history."""
LEASE_TTL_S = 30
SERVICES = {"api": 4, "billing": 2, "search": 3, "web": 6}
QUEUE_JOBS = 12


async def write_samples(client: AsyncClient) -> bool:
    """Fill a store that has never been written to; return False for any other."""
    if (await client.txn()).revision != 1:
        return False
    random = Random(0)
    for replicas, level in ((2, "debug"), (3, "debug"), (4, "info")):
        limits = {"requests_per_second": 250 * replicas, "body_bytes": 1 << 20}
        api = {"replicas": replicas, "log_level": level, "tls": True, "limits": limits}
        await client.put("/config/api", json.dumps(api))
    samples: dict[str, bytes | str] = {
        "/config/database": "host = db.internal\nport = 5432\npool = 20\n",
        "/config/features/dark-mode": "on",
        "/config/features/new-checkout": "10%",
        "/assets/icon.bin": random.randbytes(6_000),
        "/assets/model.bin": random.randbytes(40_000),
    }
    await client.put_many(samples)
    for region, users in (("eu", 120), ("us", 90), ("asia", 50)):
        await client.put_many(
            (f"/users/{region}/{number:04}", _make_user(random, number))
            for number in range(users)
        )
    for service, instances in SERVICES.items():
        lease = await client.lease(LEASE_TTL_S, keep=True)
        for number in range(1, instances + 1):
            address = json.dumps({"host": f"{service}-{number}.internal", "port": 8080})
            await client.put(f"/services/{service}/{number}", address, lease=lease)
    return True


async def make_traffic(client: AsyncClient) -> None:
    """Read and write a few keys per second."""
    random = Random(0)
    for tick in range(TICKS):
        with suppress(RevstoreError):  # Users kill members to see a failover.
            await _run_tick(client, random, tick)
        await asyncio.sleep(TICK_S)


async def _run_tick(client: AsyncClient, random: Random, tick: int) -> None:
    heartbeat = {"holder": "scheduler-1", "renewals": tick}
    await client.put("/scheduler/heartbeat", json.dumps(heartbeat))
    for _ in range(round(3 + 2 * math.sin(tick / 20))):
        await client.get(f"/users/eu/{random.randrange(120):04}")
    if tick % 4 == 0:
        job = tick // 4
        task = {"task": random.choice(["resize", "email", "invoice"]), "attempt": 1}
        await client.replace(f"/jobs/{job:06}", json.dumps(task), if_revision=0)
        if job >= QUEUE_JOBS:
            await client.delete(f"/jobs/{job - QUEUE_JOBS:06}")
        async for _pair in client.range(prefix="/services/"):
            pass


def _make_user(random: Random, number: int) -> str:
    user = {
        "id": random.getrandbits(63),
        "email": f"user{number}@example.com",
        "plan": random.choice(["free", "team", "enterprise"]),
        "projects": [f"project-{n}" for n in range(random.randrange(30))],
    }
    return json.dumps(user)
