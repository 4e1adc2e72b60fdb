"""A scheduler that gives each job to a live worker; docs/controllers.md explains it.

    python examples/controller.py data ada
    python examples/controller.py http://127.0.0.1:2379 grace

Each process is a worker, and one of them also schedules.
"""

import asyncio
import random
import sys

from revstore import Compare, Put, aio
from revstore.recipes import AsyncElection, AsyncLeadership, AsyncRegistration


async def control(store: aio.AsyncStore, name: str) -> None:
    """Be a worker, and schedule the jobs whenever this process leads."""
    app = store.namespace("app/")

    async def schedule(leadership: AsyncLeadership) -> None:
        async with app.mirror() as mirror:
            state = mirror.snapshot()
            while state is not None:
                workers = [pair.value for pair in state.range(prefix="workers/")]
                for job in state.range(prefix="jobs/"):
                    if workers and job.value not in workers:
                        unchanged = Compare.mod(job.key, "=", job.mod_revision)
                        assign = Put(job.key, random.choice(workers))
                        await app.txn([leadership.holds, unchanged], [assign])
                state = await mirror.next_snapshot(state)

    async with AsyncRegistration(app, f"workers/{name}", name, ttl_s=5):
        await AsyncElection(app, "leader", ttl_s=5).run(name, schedule)


async def main(location: str, name: str) -> None:
    """Connect to a cluster, or share a directory with the other processes."""
    is_url = "://" in location
    opening = aio.connect(location) if is_url else aio.open(location, shared="process")
    async with opening as store:
        await control(store, name)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
