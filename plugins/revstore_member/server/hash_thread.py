"""Hashes passwords off the worker thread, so that logins and storage never wait for
each other, and a slow hash does not delay shutdown.
"""

from __future__ import annotations

import asyncio

from revstore.common.detached import run_detached
from revstore_member.state.auth.hash_queue import OnResult, Work


def run_hash(work: Work, done: OnResult) -> None:
    """Run one job of a ``HashQueue``, which limits their number, on a new thread."""
    future = asyncio.wrap_future(run_detached(work, "hash"))
    future.add_done_callback(lambda _: done(future.exception() or future.result()))
