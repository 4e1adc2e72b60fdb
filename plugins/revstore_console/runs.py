"""The confirmed actions that are writing, and those that lost their page."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from revstore.cli import output
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_console.tracking import Tracker
from revstore_console.wire import Json, RejectedError
from revstore_ctl.changes.writing import Writer

INTERRUPTED_MAX = 10


@dataclass
class Run:
    """One confirmed action."""

    undo: Json
    """The action that takes this one back."""
    tracker: Tracker = field(default_factory=Tracker)
    writer: Writer | None = None
    """None until the plan is made."""
    total: int | None = None

    def describe(self) -> Json:
        """Return what has been written so far."""
        undo = self.undo
        if self.writer:
            revision, until = map(str, self.writer.undo_revisions())
            undo = undo | {"to_revision": revision, "until": until}
        return {
            "written": self.writer.written_count if self.writer else 0,
            "total": self.total,
            "is_uncertain": bool(self.writer and self.writer.is_uncertain),
            "undo": undo,
        }


class Runs:
    """Runs by the digest of their plan."""

    def __init__(self) -> None:
        self.interrupted: dict[str, Json] = {}
        """The outcomes that no page has received, oldest first."""
        self._active: dict[str, Run] = {}

    @contextmanager
    def start(self, digest: str, action: Json, undo: Json) -> Iterator[Run]:
        """Yield a new run. If the block raises, keep its outcome and print it."""
        if digest in self._active:
            raise RejectedError(409, "busy", "another page is writing these changes")
        run = self._active[digest] = Run(undo)
        try:
            yield run
        except BaseException:
            outcome = run.describe() | {"digest": digest, "action": action}
            self.interrupted[digest] = outcome
            if len(self.interrupted) > INTERRUPTED_MAX:
                del self.interrupted[next(iter(self.interrupted))]
            # The console itself may be stopping, and then no page can ask.
            output.warn(_explain(outcome))
            raise
        finally:
            del self._active[digest]

    def stop(self, digest: str) -> None:
        """Make a run end after its current transaction, if it has not ended."""
        if run := self._active.get(digest):
            run.tracker.must_stop = True


def _explain(outcome: Json) -> str:
    undo = outcome["undo"]
    names = " and ".join(f"'{escape(unescape(name))}'" for name in undo["names"])
    start = f"a change to {names} was interrupted"
    if not (outcome["written"] or outcome["is_uncertain"]):
        return f"{start}; nothing was written"
    return (
        f"{start}; wrote {outcome['written']:,} of {outcome['total']:,} keys"
        f"{', and possibly one more transaction' * outcome['is_uncertain']}; "
        f"to undo it, revert {names} to revision {undo['to_revision']}"
    )
