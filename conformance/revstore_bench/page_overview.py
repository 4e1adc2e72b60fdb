"""Renders the table of workloads by contenders as HTML."""

from __future__ import annotations

from html import escape
from math import inf

from revstore_bench import markup, overview, portrait
from revstore_bench.colors import Colors
from revstore_bench.metrics import get_metric
from revstore_bench.overview import Line, Overview
from revstore_bench.standings import Place, Standing
from revstore_bench.verdict import trade_offs

BARS = "A longer bar is better."
SHARED = {
    Place.TIED: "<small>tied</small>",
    Place.UNDECIDED: "<small>undecided between these</small>",
}
SHORT_NAME_MAX = 11
"""On a narrow screen, a longer name needs a line of its own."""


def render(table: Overview, colors: Colors) -> str:
    if not table.groups:
        return "<p>Nothing was measured.</p>"
    heads = "".join(f"<th>{markup.contender(n, colors)}</th>" for n in table.contenders)
    measure = f"<small>{escape(table.usual_measure)}</small>"
    rows = [f"<thead><tr><th>Workload{measure}</th><th>First place</th>{heads}</thead>"]
    for heading, lines in table.groups.items():
        if len(table.groups) > 1:
            cell = f"<th colspan={2 + len(table.contenders)}>{escape(heading)}</th>"
            rows.append(f"<tbody class=group><tr>{cell}</tr></tbody>")
        rows += [_row(line, colors, table.usual_measure) for line in lines]
    names = "long" if max(map(len, table.contenders)) > SHORT_NAME_MAX else "short"
    style = f"--contenders:{len(table.contenders)}"
    return (
        f"<div class=scroll><table class='overview {names}' style='{style}'>"
        f"{''.join(rows)}</table></div>{markup.caption(*table.legend, BARS)}"
    )


def _row(line: Line, colors: Colors, usual_measure: str) -> str:
    cells = "".join(_cell(cell, colors) for cell in line.cells)
    costs = "".join(f"<small>{escape(text)}</small>" for text in _costs(line))
    return (
        f"<tbody><tr><th scope=row rowspan=2>{_workload(line, usual_measure)}</th>"
        f"<td class=first>{_first_place(line, colors)}</td>{cells}</tr>"
        f"<tr class=costs><td colspan={1 + len(line.cells)}>{costs}</td></tr></tbody>"
    )


def _workload(line: Line, usual_measure: str) -> str:
    character = portrait.character(line.comparison)
    tag = character and f" <span class=tag>{character}</span>"
    words = ": ".join(filter(None, [line.name, portrait.describe(line.comparison)]))
    text = f"{escape(line.title)}{tag}<small>{escape(words)}</small>"
    if line.measure != usual_measure:
        text += f"<small><b>{escape(line.measure)}</b></small>"
    return text


def _costs(line: Line) -> list[str]:
    """Return the price that those in first place pay in disk space, wear and memory."""
    names = [c.result.subject for c in line.leaders if c.place is not Place.UNDECIDED]
    return trade_offs([cell.result for cell in line.cells], names)


def _first_place(line: Line, colors: Colors) -> str:
    leaders = line.leaders
    if not leaders:
        return "<small>no contest</small>"
    place = leaders[0].place
    if place is Place.UNDECIDED and all(c.place != Place.BEHIND for c in line.cells):
        return "<small>undecided</small>"
    names = [markup.contender(leader.result.subject, colors) for leader in leaders]
    return "".join(f"<b>{name}</b> " for name in names) + SHARED.get(place, "")


def _cell(cell: Standing, colors: Colors) -> str:
    name = cell.result.subject
    headline = escape(overview.headline(cell))
    headline = headline.replace(" x best", "&times; <small>best</small>")
    qualifier = f"<span class=qualifier>{escape(overview.qualifier(cell))}</span>"
    parts = [
        # A narrow screen has no header, and shows this name instead.
        markup.contender(name, colors),
        f"<span class=ratio>{headline}</span>",
        f"<span class=bar><i style='width:{_bar_share(cell):.1%}'></i></span>",
        f"<span class=figure>{overview.figure(cell)} {qualifier}</span>",
    ]
    return (
        f"<td class='cell {cell.place.name.lower()}' style='--color:{colors[name]}' "
        f"title='{escape(_tooltip(cell))}'>{' '.join(parts)}</td>"
    )


def _bar_share(cell: Standing) -> float:
    if not cell.ratio:
        return float(cell.is_best)
    metric = get_metric(cell.result.comparison.decided_by)
    # A contender that is not ranked can be better than the best.
    return min(1, cell.ratio.value if metric.higher_is_better else 1 / cell.ratio.value)


def _tooltip(cell: Standing) -> str:
    if not (cell.best and cell.ratio):
        return cell.result.problem
    metric = get_metric(cell.result.comparison.decided_by).title
    ratio = cell.ratio
    text = f"{overview.format_ratio(ratio.value)} times the {metric} of "
    text += cell.best.subject
    if ratio.high < inf:
        low, high = map(overview.format_ratio, (ratio.low, ratio.high))
        text += f" (98% confidence: {low} to {high})"
    return text
