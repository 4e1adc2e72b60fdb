"""Runs a listener in an embedded store."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from logging.handlers import BufferingHandler
from pathlib import Path
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

import revstore
from revstore.interfaces.changes import ChangeListener, Reason
from revstore.interfaces.listener import Listener
from revstore_conformance.failures import ClauseError, summarize
from revstore_conformance.listener.harness import ListenerHarness
from revstore_conformance.listener.script import Step, expect_contents


def check_works_in_a_member(harness: ListenerHarness) -> None:
    """F-02: a store with the listener takes writes, restarts and closes cleanly."""
    directory = harness.new_directory()
    with _open_store(harness, directory) as store:
        store.put("a", "1")
        lease = store.lease(600)
        store.put("leased", "2", lease=lease)
        lease.revoke()
    store_changes = [(2, b"a", b"1"), (3, b"leased", b"2"), (4, b"leased", None)]
    with _open_store(harness, directory) as store:
        store.put("b", "3")
    if isinstance(harness.create(directory), ChangeListener):
        done = [Step(1, [], Reason.NEW), Step(5, [*store_changes, (5, b"b", b"3")])]
        with harness.started(directory) as listener:
            listener.resume()
            expect_contents(listener, done, "F-02")


@contextmanager
def _open_store(
    harness: ListenerHarness, directory: Path
) -> Iterator[revstore.EmbeddedStore]:
    """Open a store with the listener, which need not be installed."""
    created: list[Listener] = []

    def create(values: Mapping[str, Any]) -> Listener:
        created.append(harness.plugin.factory(values))
        # A busy machine must change no verdict.
        created[-1].ready_timeout_s = harness.call_timeout_s
        created[-1].drain_timeout_s = harness.call_timeout_s
        return created[-1]

    plugins = (replace(harness.plugin, factory=create),)
    flags = {name.replace("-", "_"): v for name, v in harness.values(directory).items()}
    before = set(threading.enumerate())
    with (
        _no_logged_exception(),
        patch("revstore.plugin.listeners.listener_plugins", lambda: plugins),
        revstore.open(directory / "store", **flags) as store,
    ):
        yield store
        created[-1].metrics()
    for thread in set(threading.enumerate()) - before:
        thread.join(harness.call_timeout_s / 2)
        if thread.is_alive():
            raise ClauseError(f"the thread {thread.name!r} runs on after close()")


@contextmanager
def _no_logged_exception() -> Iterator[None]:
    """A member survives its listener's exceptions, and only logs them."""
    handler = BufferingHandler(capacity=1_000_000)
    logger = logging.getLogger("revstore")
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
    for record in handler.buffer:
        if record.exc_info and record.exc_info[1] is not None:
            raise ClauseError(f"{record.getMessage()}: {summarize(record.exc_info[1])}")
