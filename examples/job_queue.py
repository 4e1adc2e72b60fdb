"""A job queue. If a worker dies, another one picks up its job.

    python examples/job_queue.py data add "resize cat.png" "resize dog.png"
    python examples/job_queue.py data work
    python examples/job_queue.py data retry

Several workers can run at once.
For workers on several machines, use a server URL instead of the directory.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass

import revstore
from revstore.codecs import Json
from revstore.recipes import Queue


@dataclass
class Task:
    """A job's payload."""

    command: str


def open_store(location: str) -> revstore.TypedStore[Task]:
    """Open a directory, or connect to a server."""
    if "://" in location:
        return revstore.connect(location, codec=Json(Task))
    return revstore.open(location, shared="process", profile="cache", codec=Json(Task))


def work(queue: Queue[Task, Task], idle_s: float) -> int:
    """Process jobs until the queue has been empty for ``idle_s``; return the count."""
    count = 0
    for job in queue.jobs(timeout_s=idle_s):
        try:
            # After an exception, or if this process dies, the job is retried.
            with job:
                print(job.value.command)
            count += 1
        except Exception as error:
            print(f"attempt {job.attempts} failed: {error}", file=sys.stderr)
    return count


def main(location: str, action: str, *commands: str) -> None:
    """Add jobs, process them, or retry those that failed five times."""
    with open_store(location) as store:
        queue = Queue(store, "jobs", max_attempts=5)
        if action == "add":
            for command in commands:
                queue.put(Task(command))
            print(queue.count(), "jobs")
        elif action == "retry":
            print(sum(map(queue.retry, queue.dead_jobs())), "retried")
        else:
            print(work(queue, idle_s=1.0), "done")


if __name__ == "__main__":
    main(*sys.argv[1:])
