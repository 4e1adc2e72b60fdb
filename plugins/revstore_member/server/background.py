"""Starts the tasks that a member needs for as long as it runs."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from revstore_member.replica.replica import Replica


def start_task(replica: Replica, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Run ``work`` in the background, and stop the member if it raises.

    Nobody awaits such a task. Without it, the member would go on with a check missing,
    or wait forever to serve.
    """

    def on_done(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and isinstance(error := task.exception(), Exception):
            replica.fail(error)

    task = asyncio.create_task(work)
    task.add_done_callback(on_done)
    return task
