"""The tools that the command line lends to the plugins' commands."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from revstore.cli import output
from revstore.interfaces.command import CommandTools
from revstore.interfaces.listener import Replayer


class CliTools(CommandTools):
    """See ``CommandTools``."""

    def result(self, as_json: bool, document: object, lines: Iterable[str]) -> None:
        output.result(as_json, document, lines)

    def table(
        self, header: Sequence[str], rows: Iterable[Sequence[object]]
    ) -> Iterable[str]:
        return output.table(header, rows)

    def warn(self, *warnings: str) -> None:
        output.warn(*warnings)

    def scratch_store(self) -> AbstractContextManager[tuple[Replayer, Path]]:
        from revstore.cli.files import scratch_store

        return scratch_store()
