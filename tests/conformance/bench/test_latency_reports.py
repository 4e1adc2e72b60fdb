"""Latency by kind of call and against the rate, and the colors of the plots."""

import csv
import io
import re
from urllib.parse import unquote
from xml.etree import ElementTree

import pytest
from msgspec.structs import replace

from revstore_bench import (
    colors,
    digest,
    latency_tables,
    page,
    plots,
    rate_plot,
    spreadsheet,
)
from revstore_bench.latencies import Latency
from revstore_bench.results import Run
from tests.support.bench_results import add_latencies, builtin, compared


def measured(figures, workload="ycsb-a"):
    results = compared(builtin(workload), figures)
    for number, result in enumerate(results, 1):
        add_latencies(result, get_us=100 * number, put_us=2000 * number)
    return results


def microseconds(cell):
    units = {"us": 1, "ms": 1000}
    return [float(n) * units[unit] for n, unit in map(str.split, cell.split("\n"))]


def test_each_kind_has_the_percentiles_that_its_calls_allow():
    """The slow puts do not blend into the gets, and a failure has no latency."""
    results = measured({"a": 1000, "b": 2000, "c": 10})
    results[2].problem = "disk full"
    _, gets, puts = latency_tables.by_kind(Run({}, results)).table
    assert gets[:3] == ["ycsb-a\nat 400/s", "get", "p50\np99\np99.9"]
    assert microseconds(gets[4]) == pytest.approx([200, 600, 1800], rel=0.03)
    assert (puts[1], puts[2], puts[5]) == ("put", "p50", "-")
    assert microseconds(puts[3]) == pytest.approx([2000], rel=0.03)


def test_a_file_without_kinds_has_one_row():
    """Without any latencies, both sections are left out."""
    (result,) = measured({"a": 1000})
    result.timelines = [replace(each, by_kind={}) for each in result.timelines]
    _, row = latency_tables.by_kind(Run({}, [result])).table
    assert row[1] == "all"
    bare = Run({}, compared(builtin("ycsb-a"), {"a": 1}))
    assert not latency_tables.by_kind(bare)
    assert not latency_tables.by_rate(bare)


def test_tables_give_no_latency_beyond_saturation():
    """It would depend on the length of the step."""
    run = Run({}, measured({"a": 1000}))
    _, row = latency_tables.by_rate(run).table
    last = [cell.split("\n")[-1] for cell in row[2:]]
    assert last == ["1,200/s", "1,000/s", "saturated", "-", "-"]
    records = list(csv.DictReader(io.StringIO(spreadsheet.to_csv(run))))
    medians = [r["call"] for r in records if r["metric"] == "p50_us"]
    assert medians == ["all", "get", "put", *["curve"] * 4]
    assert sum(record["metric"] == "achieved" for record in records) == 5


@pytest.mark.parametrize("render", [page.render, digest.as_text, digest.as_markdown])
def test_a_report_says_why_a_curve_can_exceed_the_throughput(render, monkeypatch):
    """Whoever sizes a store by it must know that it leaves out compactions."""
    monkeypatch.setattr(plots, "to_svg", lambda plot, is_for_page: "")
    assert "No compaction runs" in render(Run({}, measured({"a": 1000})))


@pytest.mark.slow
@pytest.mark.parametrize("points", [slice(None), slice(2), slice(-1, None)])
def test_a_curve_ends_with_a_cross_only_at_saturation(points):
    """It may also end early, be saturated from the start, or lack a percentile."""
    from matplotlib.figure import Figure

    (result,) = measured({"a": 1000})
    result.curve = [replace(p, latency=Latency(9, 50.0)) for p in result.curve[points]]
    plot = rate_plot.plot([result], {"a": "#123456"})
    plot[1](figure := Figure())
    line, *others = figure.axes[1].lines
    crosses = [each.get_xdata()[0] for each in others if each.get_marker() == "x"]
    assert [*line.get_xdata(), *crosses] == [point.offered for point in result.curve]
    assert len(crosses) == result.curve[-1].is_saturated
    image = ElementTree.fromstring(plots.to_svg(plot, is_for_page=True))
    assert list(image.itertext()).count(rate_plot.TOO_FEW_CALLS) == 1


def test_no_two_contenders_share_a_color():
    """The usual ones have theirs in any company."""
    names = [*map(str, range(40)), "rocksdb", "lmdb"]
    many = colors.assign(Run({}, compared(builtin("queue"), dict.fromkeys(names, 1))))
    assert len(set(many.values())) == len(names)
    one = colors.assign(Run({}, compared(builtin("queue"), {"lmdb": 1})))
    assert one["lmdb"] == many["lmdb"]


@pytest.mark.slow
def test_a_contender_keeps_its_color():
    """In each plot, also where others are missing; and its name stays text."""
    odd = "<b>$x$&"
    run = Run({}, measured({"a": 1000, "lmdb": 2000}) + measured({odd: 500}, "queue"))
    assigned = colors.assign(run)
    text = page.render(run)
    dots = re.findall(r"class=contender style='--color:(#\w+)'>(\w+)<", text)
    assert {(assigned[name], name) for name in ("a", "lmdb")} == set(dots)
    images = list(map(unquote, re.findall(r"svg\+xml,(.*?)'", text)))
    assert len(images) == 4
    for image in images:
        names = set(ElementTree.fromstring(image).itertext()) & set(assigned)
        assert names
        assert names == {name for name, color in assigned.items() if color in image}
