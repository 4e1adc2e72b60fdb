"""The options that several commands share."""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from revstore_bench.subjects import (
    LEVELS,
)

DISK_HELP = """The disk's limits: local (none), cloud (3000iops,125MB/s) or your own in \
that form. Limits need Linux and root."""

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


class FiniteRange(click.FloatRange):
    """A range without NaN, which passes every bound, and without infinity."""

    def convert(self, value: Any, *args: Any, **kwargs: Any) -> float:
        number: float = super().convert(value, *args, **kwargs)
        if not math.isfinite(number):
            self.fail(f"{value} is not a finite number")
        return number


class NewFile(click.Path):
    """A file that can be written. Finding out after a run would lose its results."""

    def convert(self, value: Any, *args: Any, **kwargs: Any) -> Path:
        path = Path(os.fsdecode(super().convert(value, *args, **kwargs)))
        # Missing directories are created with the file.
        nearest = next(filter(os.path.exists, (path, *path.absolute().parents)))
        is_blocked = nearest != path and not nearest.is_dir()
        if is_blocked or not os.access(nearest, os.W_OK):
            self.fail(f"cannot write to {path}")
        return path


DURATION = FiniteRange(min=0)
NEW_FILE = NewFile(dir_okay=False)

directory = click.option(
    "--directory",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Directory for temporary data, on the disk to be measured.",
)


def patience(default: float) -> Decorator:
    text = "Time for repeating disturbed rounds, as a multiple of a benchmark's own."
    return click.option("--patience", type=DURATION, default=default, help=text)


def out(default: str = "results.parquet") -> Decorator:
    text = "Output file for samples."
    return click.option("--out", type=NEW_FILE, default=default, help=text)


def minutes(
    default: float | None, text: str = "Approximate total duration."
) -> Decorator:
    kind = FiniteRange(min=0, min_open=True)
    return click.option("--minutes", type=kind, default=default, help=text)


def level(default: str | None, otherwise: str = "") -> Decorator:
    text = "Run the store in-process, as a server, or as a three-member cluster."
    kind = click.Choice(list(LEVELS))
    text = f"{text} {otherwise}".strip()
    return click.option("--as", "level", type=kind, default=default, help=text)


disk_list = click.option(
    "--disk",
    "disk_names",
    multiple=True,
    default=["local"],
    help=f"{DISK_HELP} Repeatable.",
)
