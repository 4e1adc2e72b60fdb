"""The event loop of revstore's own threads; see ``native``."""

from __future__ import annotations

import asyncio
import selectors
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar, TypeVarTuple

from revstore.common.detached import run_detached
from revstore.common.native import finish_closes, original

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

CLOSE_INTERVAL_S = 1.0


class NativeLoop(asyncio.SelectorEventLoop):
    """Ignores the program's patches, and its policy, whose loops may not survive forks."""

    time = staticmethod(original("time", "monotonic"))

    def __init__(self) -> None:
        super().__init__(_make_selector())
        self.set_debug(False)  # Its checks compare thread IDs, which a patch changes.
        self._finish_closes()

    def _finish_closes(self) -> None:
        self.call_later(CLOSE_INTERVAL_S, self._finish_closes)
        finish_closes()

    def run_in_executor(
        self, executor: Any, func: Callable[[*Arguments], T], *args: *Arguments
    ) -> asyncio.Future[T]:
        if executor is not None:
            return super().run_in_executor(executor, func, *args)
        # The default executor's threads may be greenlets.
        return asyncio.wrap_future(run_detached(partial(func, *args), "io"), loop=self)


def _make_selector() -> selectors.BaseSelector:
    kind: type[selectors.BaseSelector] = original("selectors", "DefaultSelector")
    if sys.platform in ("linux", "win32"):
        return kind()

    # gevent removes functions that a kqueue selector keeps calling.
    class PollSelector(selectors.PollSelector):
        _selector_cls = original("select", "poll")

    return PollSelector()
