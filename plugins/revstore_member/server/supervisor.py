"""Tells systemd that the server is ready, and that its loop still runs (sd_notify)."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from revstore.common import logs

LOG = logs.get(__name__)

FEEDS_PER_TIMEOUT = 4
"""A loop that pauses for less than three quarters of the timeout is safe."""


def notify_ready() -> None:
    if (error := _notify("READY=1")) is not None:
        LOG.warn("failed to notify the supervisor", error=f"{error}")


@contextmanager
def feed_watchdog() -> Iterator[None]:
    """Feed the watchdog, if there is one, from the running loop: a hang then stops it."""
    if not (timeout_s := _watchdog_timeout_s()):
        yield
        return
    task = asyncio.create_task(_feed(timeout_s / FEEDS_PER_TIMEOUT))
    try:
        yield
    finally:
        task.cancel()


async def _feed(interval_s: float) -> None:
    was_failing = False
    while True:
        error = _notify("WATCHDOG=1")
        if error is not None and not was_failing:
            LOG.warn("failed to feed the supervisor's watchdog", error=f"{error}")
        was_failing = error is not None
        await asyncio.sleep(interval_s)


def _watchdog_timeout_s() -> float:
    """Return the watchdog's timeout, or 0 if none watches this process."""
    own_pid = f"{os.getpid()}"
    if os.environ.get("WATCHDOG_PID", own_pid) != own_pid:
        return 0
    text = os.environ.get("WATCHDOG_USEC", "0")
    if not text.isdecimal():
        LOG.warn("WATCHDOG_USEC is not a number, and is ignored", value=text)
        return 0
    return float(text) / 1e6


def _notify(state: str) -> OSError | None:
    """Send a state to NOTIFY_SOCKET, if that is set. Return the error, if any."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return None
    if address.startswith("@"):
        address = "\0" + address[1:]
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifier:
            notifier.setblocking(False)
            notifier.sendto(state.encode(), address)
    except OSError as exc:
        return exc
    return None
