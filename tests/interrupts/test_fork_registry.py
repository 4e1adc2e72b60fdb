"""The registry of objects that a forked child may not use."""

from __future__ import annotations

import os

from revstore.common.fork import guard_forks


class Guarded:
    """Records that it was disabled."""

    def __init__(self, *, fails: bool = False) -> None:
        self.fails = fails
        self.disabled = False

    def after_fork_in_child(self) -> None:
        """See ``Forkable``."""
        self.disabled = True
        if self.fails:
            raise RuntimeError("a fault of this object alone")


def test_objects_are_disabled_only_in_child() -> None:
    """All objects are disabled even if one fails; the parent is unaffected."""
    guarded = [Guarded(fails=True), Guarded(), Guarded(fails=True), Guarded()]
    for instance in guarded:
        guard_forks(instance)
    child = os.fork()
    if child == 0:
        os._exit(sum(instance.disabled for instance in guarded))
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == len(guarded)
    assert not any(instance.disabled for instance in guarded)
