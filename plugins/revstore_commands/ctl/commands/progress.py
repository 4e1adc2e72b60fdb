"""Shows the progress of a long command on a terminal."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from revstore_commands.ctl.progress import Progress, no_progress


@contextmanager
def show_progress(enabled: bool = True) -> Iterator[Progress]:
    """Yield a callback that updates a line on stderr, which is erased at the end."""
    if not (enabled and sys.stderr.isatty()):
        yield no_progress
        return
    from rich import progress as bars
    from rich.console import Console

    with bars.Progress(
        bars.SpinnerColumn(),
        bars.TextColumn("{task.description}"),
        bars.BarColumn(),
        bars.TimeElapsedColumn(),
        console=Console(stderr=True),
        transient=True,
        redirect_stdout=False,
        refresh_per_second=4,
    ) as bar:
        task, known = bar.add_task("starting", total=None), False

        def show(phase: str, rows: int, total: int | None = None, /) -> None:
            nonlocal task, known
            if known and (total is None or rows < bar.tasks[0].completed):
                bar.remove_task(task)  # Rich cannot forget a total, or that it was met.
                task = bar.add_task(phase, total=None)
            known = total is not None
            text = f"{phase}: {rows:,}" + (f" of {total:,}" if known else "")
            bar.update(task, description=text, completed=rows, total=total)

        yield show
