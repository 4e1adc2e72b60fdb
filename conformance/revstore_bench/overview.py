"""The table of workloads by contenders, with which every report opens."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import mode

import msgspec

from revstore_bench import disks, portrait
from revstore_bench.metrics import get_metric
from revstore_bench.results import Comparison, Result, Run, subject_names
from revstore_bench.sections import COLUMN_WIDTH, Section
from revstore_bench.standings import FIRST_PLACES, Place, Standing, standings
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER
from revstore_bench.tables import Row
from revstore_bench.verdict import LEAD_MIN, is_raw

LEVELS = {
    EMBEDDED: "Embedded in a program",
    SERVER: "As a gRPC server",
    CLUSTER: "As a three-member cluster on one machine",
}
RATIOS = "Each ratio is a contender's figure divided by the best one in its row."
THROUGHPUT = "Throughput counts keys, or calls for ranges."
MEANINGS = {
    Place.TIED: f"Tied: within {LEAD_MIN - 1:.0%} of the best.",
    Place.UNDECIDED: "Undecided: too few rounds to tell who is first; raise --minutes.",
}


class Line(msgspec.Struct, frozen=True):
    """A workload's row."""

    comparison: Comparison
    cells: list[Standing]
    """One for each contender of the run, whether or not it took part."""

    @property
    def title(self) -> str:
        """The workload and its size; the group names the disk."""
        return self.comparison.title.removesuffix(f" at {self.comparison.disk}")

    @property
    def name(self) -> str:
        """The name by which commands and warnings know it, unless that is its title."""
        name = self.comparison.name.removesuffix(f" at {self.comparison.disk}")
        name = name.removesuffix(f" {self.comparison.size}")
        return "" if name == self.comparison.workload_title else name

    @property
    def measure(self) -> str:
        metric = get_metric(self.comparison.decided_by)
        direction = "higher" if metric.higher_is_better else "lower"
        return f"{metric.title}, {direction} is better"

    @property
    def leaders(self) -> list[Standing]:
        """The contenders that are first or may be, beginning with the best."""
        first = [cell for cell in self.cells if cell.place in FIRST_PLACES]
        return sorted(first, key=lambda cell: not cell.is_best)


class Overview(msgspec.Struct, frozen=True):
    contenders: list[str]
    groups: dict[str, list[Line]]
    """The rows, under a heading that says how and on which disk the stores ran."""

    @property
    def lines(self) -> list[Line]:
        return [line for lines in self.groups.values() for line in lines]

    @property
    def usual_measure(self) -> str:
        """The measure of most rows. The others name theirs."""
        return mode([line.measure for line in self.lines] or [""])

    @property
    def legend(self) -> list[str]:
        """Explain the ratios, and the words that occur in the cells."""
        places = {cell.place for line in self.lines for cell in line.cells}
        meanings = [text for place, text in MEANINGS.items() if place in places]
        comparisons = [line.comparison for line in self.lines]
        counts_keys = any(c.workload and c.decided_by == "rate" for c in comparisons)
        return [RATIOS, *meanings, *([THROUGHPUT] if counts_keys else [])]


def build(run: Run) -> Overview:
    contenders = subject_names(run.results)
    groups = {}
    for disk, each in run.by_disk().items():
        for level, heading in LEVELS.items():
            if lines := [_line(*c, contenders) for c in each.comparisons(level)]:
                where = f", on {disks.describe(disk)}" if disk else ""
                groups[heading + where] = lines
    return Overview(contenders, groups)


def _line(comparison: Comparison, results: Sequence[Result], names: list[str]) -> Line:
    cells = {n: Standing(Result(comparison, n), Place.NOT_MEASURED) for n in names}
    cells |= {standing.result.subject: standing for standing in standings(results)}
    return Line(comparison, list(cells.values()))


def headline(cell: Standing) -> str:
    """Return a cell's ratio to the best, or the reason why it has none."""
    if cell.ratio:
        return f"{format_ratio(cell.ratio.value)} x best"
    if cell.best is None or cell.place is Place.ALONE:
        return cell.place
    return "best" if cell.is_best else "-"


def format_ratio(value: float) -> str:
    if value < 0.1:
        return f"{value:.2g}"
    return f"{value:.2f}" if value < 100 else f"{value:,.0f}"


def figure(cell: Standing) -> str:
    """Return the deciding figure. That of a contender that failed means nothing."""
    result = cell.result
    return result.format(result.comparison.decided_by) if cell.best else ""


def qualifier(cell: Standing) -> str:
    """Return the word without which a cell's ratio would mislead, if there is one."""
    if cell.place is Place.UNRANKED:
        return "raw engine" if is_raw(cell.result.subject) else cell.result.durability
    return cell.place if cell.place in MEANINGS else ""


def section(run: Run, describes: bool = False) -> Section:
    """Return the table as text, with a few words on each workload if ``describes``."""
    overview = build(run)
    table: list[Row] = [["workload", *overview.contenders]]
    for heading, lines in overview.groups.items():
        if len(overview.groups) > 1:
            table.append([f"{heading}:", *[""] * len(overview.contenders)])
        for line in lines:
            words = [line.title, line.name and f"[{line.name}]"]
            if describes:
                words.append(portrait.describe(line.comparison))
            if line.measure != overview.usual_measure:
                words.append(f"({line.measure})")
            cells = [(headline(c), figure(c), qualifier(c)) for c in line.cells]
            table.append(["\n".join(filter(None, each)) for each in (words, *cells)])
    title = next(iter(overview.groups)) if len(overview.groups) == 1 else "Results"
    if overview.groups:
        title += f" ({overview.usual_measure})"
    legend = overview.legend if overview.groups else ["Nothing was measured."]
    return Section(title, legend, table, column_width=COLUMN_WIDTH)
