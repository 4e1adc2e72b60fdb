"""The confirmed actions that are writing, and the outcomes of the recent ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from revstore.cli import output
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_commands.console.tracking import Tracker
from revstore_commands.console.wire import Json, RejectedError
from revstore_commands.ctl.changes.receipt import ActionReceipt
from revstore_commands.ctl.changes.receipts import Receipts
from revstore_commands.ctl.changes.writing import Writer
from revstore_commands.ctl.commands import Flags
from revstore_commands.ctl.commands.undo_command import undo_caveats, undo_command

ACTIONS_KEPT = 50


@dataclass
class Run:
    """One confirmation of an action, which may take several."""

    action: Json
    undo: Json
    """The action that takes back all runs of this one."""
    receipt: ActionReceipt
    flags: Flags
    tracker: Tracker = field(default_factory=Tracker)
    writer: Writer | None = None
    """None until the plan is made."""
    planned: Counter[str] | None = None

    def describe(self) -> Json:
        """Return what this run has written so far, and what all runs have."""
        written = self.writer.written if self.writer else Counter[str]()
        names = [unescape(name) for name in self.undo["names"]]
        return {
            "id": self.receipt.path.name,
            "action": self.action,
            "written": written.total(),
            "done": dict(self.receipt.counts),
            "left": None if self.planned is None else dict(self.planned - written),
            "is_uncertain": bool(self.writer and self.writer.is_uncertain),
            "undo": self.undo if self.receipt.transactions else None,
            "command": undo_command(
                self.flags, self.receipt, names, self.undo["is_prefix"]
            ),
            "caveats": undo_caveats(self.receipt),
        }


class Runs:
    """The active runs, and the last run of each recent action."""

    def __init__(self, flags: Flags) -> None:
        self.flags = flags
        """The console's connection, which an undo command must repeat."""
        self.receipts = Receipts()
        self._active: dict[str, Run] = {}
        """By the digest of their plan."""
        self._ended: dict[str, Json] = {}
        """Outcomes by their ID, oldest first."""

    def outcomes(self, *, is_finished: bool) -> list[Json]:
        """Return the outcomes of the finished or the unfinished actions."""
        ended = self._ended.values()
        return [outcome for outcome in ended if outcome["is_finished"] == is_finished]

    @contextmanager
    def start(self, digest: str, run: Run) -> Iterator[None]:
        """Register a run during a with block. If the block raises, print the outcome."""
        if digest in self._active or any(
            other.receipt.path == run.receipt.path for other in self._active.values()
        ):
            raise RejectedError(409, "busy", "another page is writing these changes")
        self._active[digest] = run
        earlier = self._ended.pop(run.receipt.path.name, None)
        self._drop_empty_runs(run.action)
        try:
            yield
        except BaseException:
            # The console itself may be stopping, and then no page can ask.
            output.warn(_explain(run.describe()))
            self._remember(run, earlier)
            raise
        else:
            if run.receipt.transactions:
                self._remember(run, earlier)
        finally:
            del self._active[digest]
            self.receipts.keep(run.receipt)

    def stop(self, digest: str) -> None:
        """Make a run end after its current transaction, if it has not ended."""
        if run := self._active.get(digest):
            run.tracker.must_stop = True

    def finish(self, name: str) -> None:
        """Accept an unfinished action as it is. It can still be undone."""
        outcome = self._ended.get(name)
        if outcome and outcome["undo"]:
            self.receipts.read(name).finish()
            outcome["is_finished"] = True
        elif outcome:
            del self._ended[name]

    def forget(self, receipt: ActionReceipt) -> None:
        """Drop an action that has been undone."""
        receipt.finish()
        self._ended.pop(receipt.path.name, None)

    def _drop_empty_runs(self, action: Json) -> None:
        """Drop the runs that wrote nothing, which share no receipt with the next one."""
        for name, outcome in list(self._ended.items()):
            if outcome["action"] == action and not outcome["undo"]:
                del self._ended[name]

    def _remember(self, run: Run, earlier: Json | None) -> None:
        outcome = run.describe() | {"is_finished": run.receipt.is_finished}
        if earlier and outcome["left"] is None:
            outcome["left"] = earlier["left"]
        self._ended[outcome["id"]] = outcome
        if len(self._ended) > ACTIONS_KEPT:
            del self._ended[next(iter(self._ended))]


def _explain(outcome: Json) -> str:
    if not outcome["undo"]:
        return "an action was interrupted; nothing was written"
    names = [f"'{escape(unescape(name))}'" for name in outcome["undo"]["names"]]
    done = sum(outcome["done"].values())
    total = done + sum((outcome["left"] or {}).values())
    return (
        f"a change to {' and '.join(names)} was interrupted after {done:,} of "
        f"{total:,} keys{', and possibly one more transaction' * outcome['is_uncertain']}"
        f"; to undo it: {outcome['command']}"
    )
