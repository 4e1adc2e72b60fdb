"""The table of workloads by contenders, in every form of a report."""

import csv
import html
import io
import re
from itertools import permutations
from random import Random

import pytest
from msgspec.structs import replace

from revstore_bench import digest, findings, overview, page, portrait, spreadsheet
from revstore_bench.results import Comparison, Run
from revstore_bench.standings import FIRST_PLACES, Place, standings
from revstore_bench.subjects import RELAXED
from revstore_bench.verdict import find_winner, rank_pairs
from revstore_bench.workload import OPERATIONS, builtin_workloads
from tests.support.bench_results import builtin, compared

LOAD = Comparison("load", "Load", is_steady=True)
NOISY = [500.0, 2400.0] * 5
SEED = 3


def cells(results):
    """Return the words in each contender's cell."""
    return {
        cell.result.subject: f"{overview.headline(cell)} {overview.qualifier(cell)}".strip()
        for cell in standings(results)
    }


def records(run):
    return list(csv.DictReader(io.StringIO(spreadsheet.to_csv(run))))


@pytest.mark.parametrize(
    ("figures", "expected"),
    [
        ({"lmdb": 200, "rocksdb": 100}, ["best", "0.50 x best"]),
        ({"a": 100, "b": 95, "c": 1}, ["best tied", "0.95 x best tied", "0.01 x best"]),
        (
            {"a": NOISY, "b": 800, "c": 10},
            ["best undecided", "0.97 x best undecided", "0.012 x best"],
        ),
        ({"etcd": 4, "a": 2, "b": 1}, ["best", "0.50 x best", "0.25 x best"]),
        (
            {"raw-lmdb": 8, "a": 2, "b": 1},
            ["4.00 x best raw engine", "best", "0.50 x best"],
        ),
        ({"raw-lmdb": 8, "a": 2}, ["best", "0.25 x best"]),
        ({"a": 1}, ["no rival"]),
        (
            {"a": [2.0], "b": [1.0], "c": []},
            ["best undecided", "0.50 x best undecided", "not measured"],
        ),
    ],
)
def test_each_cell_has_its_ratio_to_the_best(figures, expected):
    """Ties and open contests are named, in whichever order the contenders come."""
    for results in permutations(compared(LOAD, figures)):
        assert cells(results) == dict(zip(figures, expected, strict=True))


def test_a_ratio_is_that_of_the_figures_where_less_is_better():
    """The row then says so."""
    results = compared(builtin("one-put"), {"a": 300, "b": 100})
    assert cells(results) == {"a": "3.00 x best", "b": "best"}
    others = [compared(builtin(n), {"a": 1, "b": 2}) for n in ("ycsb-a", "ycsb-b")]
    table = overview.section(Run({}, [*results, *others[0], *others[1]]))
    assert "throughput, higher is better" in table.title
    assert ["lower is better" in row[0] for row in table.table[1:]] == [1, 0, 0]


def test_a_ratio_of_peaks_matches_the_peaks():
    """The interval of the typical rounds would not contain it, and is left out."""
    peak = replace(LOAD, decided_by="max_us")
    _, worse = standings(compared(peak, {"a": [10.0] * 9, "b": [20.0] * 8 + [90.0]}))
    assert (overview.headline(worse), overview.figure(worse)) == (
        "9.00 x best",
        "90 us",
    )
    assert worse.ratio.high == float("inf")


def test_merged_files_repeat_no_warning():
    """The worst noise is named, and one example of a difference."""
    files = {
        f"{noise}.parquet": {"processor": noise, "warning": f"speed varies by {noise}%"}
        for noise in ("9", "33", "15")
    }
    joined = "; ".join(machine["warning"] for machine in files.values())
    unlike, noisy = findings.warnings(Run({"warning": joined}, machines=files)).lines
    assert "processor: 9 and 33" in unlike
    assert noisy == "Speed varies by 33%."


def test_neither_a_failure_nor_a_missing_sync_wins():
    """The survivor is not called the best either."""
    results = compared(LOAD, {"a": 100, "lax": 900, "broken": 800})
    results[1].durability = RELAXED
    results[2].problem = "disk full"
    expected = {"a": "no rival", "lax": "9.00 x best not synced", "broken": "failed"}
    assert cells(results) == expected
    assert "800" not in digest.opening(Run({}, results))


def test_first_place_agrees_with_the_pairs():
    """No significant lead is hidden by an open pair, and none is made up."""
    random = Random(SEED)
    seen = set()
    for _ in range(60):
        figures = {}
        for name in "abcd":
            speed, noise = random.choice([1, 1.05, 2]), random.choice([0.01, 0.01, 1])
            figures[name] = [speed * random.lognormvariate(0, noise) for _ in range(5)]
        results = compared(LOAD, figures)
        places = {each.result.subject: each.place for each in standings(results)}
        led = {pair.behind.subject for pair in rank_pairs(results) if pair.is_lead}
        first = {name for name, place in places.items() if place in FIRST_PLACES}
        assert first == set(figures) - led, f"seed {SEED}"
        assert (Place.WINNER in places.values()) == (len(first) == 1), f"seed {SEED}"
        seen |= set(places.values())
    assert seen == {*FIRST_PLACES, Place.BEHIND}


def test_an_open_pair_is_named_in_first_place():
    """Both lead the third, which is an answer."""
    run = Run({}, compared(LOAD, {"one": NOISY, "two": 800, "slow": 10}))
    (cell,) = re.findall("<td class=first>(.*?)</td>", page.render(run))
    assert re.sub("<.*?>", "", cell) == "one two undecided between these"


def test_a_verdict_names_the_runner_up():
    """A ratio alone does not say to what."""
    verdict = find_winner(compared(LOAD, {"c": 1, "b": 2, "a": 6}))
    assert verdict.text.startswith("a is 3.00 times faster than b (")


@pytest.mark.parametrize("render", [digest.as_text, digest.as_markdown, page.render])
def test_a_report_opens_with_the_table_and_warns_once_below_it(render):
    """A failure that repeats itself is one warning."""
    run = Run({})
    for name in ("ycsb-b", "kubernetes"):
        run.results += compared(builtin(name), {"a": 200, "b": 100, "c": 1})
        run.results[-1].problem = "disk full"
    text = render(run)
    assert text.count("disk full") == 1 + 2 * (render is page.render)  # Two tooltips.
    parts = ["Mostly reads", "0.50", "Kubernetes", "c failed during ycsb-b and kuber"]
    assert sorted(parts, key=text.index) == parts


def test_rows_are_grouped_and_cells_stay_in_their_columns():
    """Merged runs have other disks, and other contenders."""
    limited = compared(LOAD.on_disk("500 IOPS"), {"c": 1, "a": 2})
    table = overview.section(Run({}, compared(LOAD, {"a": 1, "b": 2}) + limited)).table
    assert [[cell.split("\n")[0] for cell in row] for row in table] == [
        ["workload", "a", "b", "c"],
        ["Embedded in a program:", "", "", ""],
        ["Load", "0.50 x best", "best", "not measured"],
        ["Embedded in a program, on a disk limited to 500 IOPS:", "", "", ""],
        ["Load", "best", "not measured", "0.50 x best"],
    ]


@pytest.mark.parametrize("render", [digest.as_text, digest.as_markdown, page.render])
def test_a_run_without_results_says_so(render):
    """Ctrl-C can end a run before its first workload."""
    assert "Nothing was measured." in render(Run({}))


def test_five_contenders_fit_into_a_terminal():
    """That holds for every built-in workload."""
    figures = {"etcd": NOISY, "lmdb": 800, "rocksdb": 2e5, "sqlite": 1, "mykv": 9e3}
    results = [r for n in builtin_workloads() for r in compared(builtin(n), figures)]
    assert max(map(len, digest.opening(Run({}, results)).splitlines())) <= 110


@pytest.mark.parametrize(
    ("name", "character", "words"),
    [
        ("ycsb-b", "read-heavy", "95% gets, 5% overwrites; 20,000 values of 1,000 B"),
        ("bulk-load", "write-heavy", "100% inserts of 100 keys;"),
        ("writes-50", "mixed", "4.76% overwrites of 20 keys;"),
        ("kubernetes", "mixed", "and others; 10,000 values of 1,500 B; 16 clients; 4"),
        ("leases", "", "90% lease renewals"),
    ],
)
def test_a_workload_is_described_in_plain_words(name, character, words):
    """They come from its definition, so a user's own workload has them too."""
    assert portrait.character(builtin(name)) == character
    assert words in portrait.describe(builtin(name))
    assert set(portrait.CALLS) == set(OPERATIONS)


def test_csv_has_numbers_and_names_the_best():
    """A contender that failed has a row, but no figure."""
    results = compared(LOAD, {"a": 200, "b": 100, "c": 900})
    results[2].problem = "wrong answers"
    first, second, failed = records(Run({}, results))
    assert (first["standing"], float(first["ratio_to_best"])) == ("winner", 1)
    assert (second["best"], second["metric"], second["unit"]) == ("a", "rate", "/s")
    assert float(second["value"]) == pytest.approx(100, rel=0.01)
    for column in ("ratio_to_best", "ratio_low", "ratio_high"):
        assert float(second[column]) == pytest.approx(0.5)
    assert (failed["value"], failed["problem"]) == ("", "wrong answers")


@pytest.mark.parametrize(
    "name",
    ["=1+1", "+1", "-1", "@SUM(A1)", "\t=1", "\r=1", 'a",=1\n=2;=3', "# a", "1. a"],
)
def test_names_stay_text_in_spreadsheets_and_lists(name):
    """No cell begins a formula, and no warning begins a heading or a list."""
    from markdown_it import MarkdownIt

    results = compared(replace(LOAD, name=name), {name: 2, "b": 1, f"{name}x": 1})
    results[2].problem = name
    run = Run({}, results)
    for record in records(run):
        assert record["workload"].removeprefix("'") == name
        assert not any(re.match(r"\s*[=+@-]", cell) for cell in record.values())
    warning = " ".join(findings.warnings(run).lines[0].split())
    converted = MarkdownIt().enable("table").render(digest.as_markdown(run))
    assert f"<li>{warning}</li>" in html.unescape(converted)
