"""Loops over a stream's watchers, of which there may be millions.

Short loops run at once. They share one allowance, because a closed connection or a
changed role starts one for each of many streams. All others take turns, in steps.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable

from revstore.common.steps import Steps, advance, finish
from revstore_member.state.watch.watcher import Watcher


class Visits:
    """Runs loops over watchers, at once or in steps."""

    def __init__(self, at_once_max: int, on_work: Callable[[], None]) -> None:
        self._at_once_max = at_once_max
        self._allowance = at_once_max
        self._on_work = on_work
        self.pending: OrderedDict[Hashable, Steps[None]] = OrderedDict()

    def start(self, name: Hashable, count: int, steps: Steps[None]) -> None:
        """Run a loop over ``count`` watchers, in place of a pending one of that name."""
        if count <= self._allowance:
            self._allowance -= count
            self.pending.pop(name, None)
            finish(steps)
        else:
            self.pending[name] = steps
            self._on_work()

    def step(self) -> None:
        """Run a step of the next loop, if there is one."""
        if self.pending:
            name, steps = self.pending.popitem(last=False)
            if advance(steps):
                self.pending.setdefault(name, steps)
        if not self.pending:
            self._allowance = self._at_once_max


def visit_each(
    watchers: dict[int, Watcher], visit: Callable[[Watcher], None], step_watchers: int
) -> Steps[None]:
    """Visit the watchers that exist at the first step, unless they end before."""
    # A list of the watchers themselves would free them all in the last step.
    watch_ids = list(watchers)
    for count, watch_id in enumerate(watch_ids, 1):
        if (watcher := watchers.get(watch_id)) is not None:
            visit(watcher)
        if not count % step_watchers:
            yield
