"""The files that ``compare``, ``sweep`` and ``report`` write on request."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click
import msgspec

from revstore_bench import digest, page, spreadsheet
from revstore_bench.commands import options
from revstore_bench.guide import write as write_guide
from revstore_bench.results import Run
from revstore_bench.sections import Section

HELP = {
    "html": "Write a page with the tables and plots.",
    "markdown": "Write the tables as Markdown.",
    "csv": "Write all figures as CSV.",
    "guide": "Write recommendations as Markdown, with plots.",
}
PARQUET_MAGIC = b"PAR1"


class ReportFile(options.NewFile):
    """A file for a report. ``--csv a.parquet b.parquet`` must not cost the results."""

    def convert(self, value: Any, *args: Any, **kwargs: Any) -> Path:
        path = super().convert(value, *args, **kwargs)
        if path.suffix == ".parquet" or _has_results(path):
            self.fail(f"{path} is for results; give the report a file of its own")
        return path


def _has_results(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(PARQUET_MAGIC)) == PARQUET_MAGIC


class Forms(msgspec.Struct, frozen=True):
    """The file for each form that was requested."""

    html: Path | None = None
    markdown: Path | None = None
    csv: Path | None = None
    guide: Path | None = None

    @classmethod
    def take(cls, arguments: dict[str, Any]) -> Forms:
        """Remove the values of ``form_options`` from a command's arguments."""
        return cls(**{name: arguments.pop(name) for name in HELP})

    def __bool__(self) -> bool:
        return any(msgspec.structs.astuple(self))

    def write(
        self, run: Run, changes: Sequence[Section] = (), quiet: bool = False
    ) -> None:
        """Write the files. With ``quiet``, nothing goes to the standard output."""
        if self.html:
            _write(self.html, page.render(run, changes), quiet)
        if self.markdown:
            _write(self.markdown, digest.as_markdown(run, changes), quiet)
        if self.csv:
            _write(self.csv, spreadsheet.to_csv(run), quiet)
        # Last, because it refuses a flawed run.
        if self.guide:
            write_guide(run, self.guide, changes, quiet)


def form_options(command: Callable[..., Any]) -> Callable[..., Any]:
    kind = ReportFile(dir_okay=False)
    for name, text in reversed(HELP.items()):
        command = click.option(f"--{name}", type=kind, help=text)(command)
    return command


def _write(path: Path, text: str, quiet: bool) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8", newline="")
    click.echo(f"wrote {path}", err=quiet)
