"""Lays out an activity report for a terminal. Every cell is ``Text``, never markup."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from time import localtime, strftime
from typing import NamedTuple

from rich.cells import cell_len, set_cell_size
from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Table
from rich.text import Text

from revstore.activity.reports import client_label
from revstore.interfaces.plugin_tools import format_decimal_size as size
from revstore_commands.ctl.queries.activity import Load, Report, Row, SlowRequest

NAME_CELLS_MIN = 10
_LOAD_HEADER = ("CALLS/S", "BYTES/S", "TIME", "LATENCY")

Line = tuple[str, ...]
"""A name, a client and four numbers."""


class _Section(NamedTuple):
    header: Line
    lines: list[Line]


@dataclass(frozen=True)
class ReportView:
    """A Rich renderable. With ``fits_screen``, it omits rows to fit the height."""

    report: Report
    fits_screen: bool = False

    def __rich_console__(
        self, console: Console, options: ConsoleOptions
    ) -> RenderResult:
        summary, sections = list(_summary(self.report)), _sections(self.report)
        yield from summary
        has_gaps = True
        if self.fits_screen:
            height = console.height - len(summary) - len(sections)
            wanted = sum(min(len(section.lines), 4) + 1 for section in sections)
            has_gaps = wanted <= height
            _trim(sections, height - has_gaps * len(sections))
        if sections:
            yield _table(sections, options.max_width, has_gaps)


def _summary(report: Report) -> Iterator[Text]:
    total = report.total
    responded = sum(not member.error for member in report.members)
    text = (
        f"{strftime('%H:%M:%S', localtime(report.time))}  "
        f"{responded}/{len(report.members)} members  "
        f"{_count(total.calls)} calls/s  {_count(total.errors)} errors/s  "
        f"in {size(round(total.request_bytes))}/s  "
        f"out {size(round(total.response_bytes))}/s"
    )
    yield Text(text, "bold", no_wrap=True, overflow="ellipsis")
    for member in report.members:
        if member.error:
            text = f"{member.name} is not included: {member.error}"
            yield Text(text, "red", no_wrap=True, overflow="ellipsis")


def _sections(report: Report) -> list[_Section]:
    def load(title: str, client: str, rows: list[Row]) -> _Section:
        lines = [
            (
                f"{row.method} {row.label}" if title == "KEY" else row.label,
                client_label(row.user, row.address) if client else "",
                *_load_cells(row, report.total),
            )
            for row in rows
        ]
        return _Section((title, client, *_LOAD_HEADER), lines)

    watchers: list[Line] = [
        (
            watcher.label,
            client_label(watcher.user, watcher.address),
            _count(watcher.revisions_behind),
            f"{watcher.watchers}",
            "",
            watcher.state,
        )
        for watcher in report.watchers
    ]
    sections = [
        load("METHOD", "", report.methods),
        load("PREFIX", "MAIN CLIENT", report.prefixes),
        load("KEY", "MAIN CLIENT", report.keys),
        load("CLIENT", "", report.clients),
        _Section(
            ("SLOWEST REQUEST", "CLIENT", "AGE", "BYTES", "", "LATENCY"),
            [_slow_line(request) for request in report.slowest],
        ),
        _Section(
            ("LAGGING WATCHER", "CLIENT", "BEHIND", "WATCHES", "", "STATE"), watchers
        ),
    ]
    return [section for section in sections if section.lines]


def _load_cells(row: Load, total: Load) -> Line:
    share = min(row.seconds / total.seconds, 1) if total.seconds else 0
    latency = _duration(row.seconds / row.calls)
    return _count(row.calls), size(round(row.size)), f"{share:.0%}", latency


def _slow_line(request: SlowRequest) -> Line:
    return (
        f"{request.method} {request.label}",
        client_label(request.user, request.address),
        f"{request.age_s:.0f}s",
        size(request.request_bytes + request.response_bytes),
        "fail" if request.error else "",
        _duration(request.seconds),
    )


def _trim(sections: list[_Section], lines_max: int) -> None:
    """Shorten the longest sections until all fit, leaving at least one line in each."""
    for _ in range(sum(len(section.lines) for section in sections) - lines_max):
        longest = max(sections, key=lambda section: len(section.lines))
        if len(longest.lines) > 1:
            longest.lines.pop()


def _table(sections: list[_Section], width: int, has_gaps: bool) -> Table:
    """Return one table for all sections, so that their columns line up."""
    lines = [line for header, rest in sections for line in (header, *rest)]
    widths = [max(map(cell_len, column)) for column in zip(*lines, strict=True)]
    free = max(width - sum(widths[2:]) - len(widths) + 1, 2 * NAME_CELLS_MIN)
    widths[1] = min(widths[1], max(free // 2, free - widths[0]))
    widths[0] = min(widths[0], free - widths[1])
    table = Table.grid(padding=(0, 1))
    for index in range(len(widths)):
        table.add_column(justify="left" if index < 2 else "right", no_wrap=True)
    for header, rest in sections:
        if has_gaps:
            table.add_row()
        for line in (header, *rest):
            cells = [Text(_shorten(*pair)) for pair in zip(line, widths, strict=True)]
            table.add_row(*cells, style="bold reverse" if line is header else None)
    return table


def _shorten(text: str, cells: int) -> str:
    """Cut out the middle, because keys and addresses differ at their ends."""
    if cell_len(text) <= cells:
        return text
    tail = (cells - 2) // 2
    ending = set_cell_size(text[::-1], tail)[::-1]
    return f"{set_cell_size(text, cells - 2 - tail)}..{ending}"


def _count(count: float) -> str:
    if count >= 1e5:
        return f"{count / 1e3:.0f}k"
    return f"{count:.0f}" if count >= 10 or count == int(count) else f"{count:.1f}"


def _duration(seconds: float) -> str:
    if seconds >= 1:
        return f"{seconds:.1f}s"
    return f"{seconds * 1e3:.{0 if seconds >= 0.01 else 2}f}ms"
