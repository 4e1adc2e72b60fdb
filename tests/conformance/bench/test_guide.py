"""The guide that is generated from a sweep, and its plots."""

import re
from random import Random
from urllib.parse import unquote
from xml.etree import ElementTree

import pytest

from revstore.cli.main import main
from revstore.errors import UsageError
from revstore_bench.answer import answer
from revstore_bench.disks import CLOUD
from revstore_bench.guide import render, write
from revstore_bench.page import render as render_html
from revstore_bench.plots import summaries, to_svg
from revstore_bench.results import Comparison, Result, Run, load, save
from revstore_bench.runner import DISTURBED
from revstore_bench.statistics import mean_ratio
from revstore_bench.timeline import Timeline
from revstore_bench.verdict import NOT_MEASURED, choose, contradiction_report

NOISE = (0.98, 1.0, 1.01, 0.99, 1.0, 1.02, 1.0, 0.99)
DISK_MB = {"lmdb": 30.0, "rocksdb": 10.0, "mykv": 20.0}


def steady(share=0, size="2 GB", **rates):
    title = f"{share} % writes, {size}"
    comparison = Comparison(f"writes-{share} {size}", title, size=size)
    costs = {"written": 5.0, "memory_mb": 50.0, "p99_us": 900.0}
    return [
        Result(
            comparison,
            name,
            "synced",
            [
                {"rate": rate * noise, "disk_mb": DISK_MB[name] * noise, **costs}
                for noise in NOISE[number:] + NOISE[:number]
            ],
        )
        for number, (name, rate) in enumerate(rates.items())
    ]


def sweep(**others):
    """LMDB leads while writes are rare, and for longer in the small store."""
    rates = {"20 MB": (400, 300, 200, 100), "2 GB": (400, 100, 50, 25)}
    return Run(
        {"processor": "one"},
        [
            result
            for size, row in rates.items()
            for share, rate in zip((0, 5, 50, 100), row, strict=True)
            for result in steady(share, size, lmdb=rate, rocksdb=100, **others)
        ],
    )


def with_timelines(run, stalled="writes-50 2 GB"):
    """Give the run what its plots need; one comparison has the slowest call."""
    for result in run.results:
        slowest_us = 9e5 if result.comparison.name.startswith(stalled) else 1e3
        result.samples[0]["max_us"] = slowest_us
        result.timelines = [Timeline([(1.0, 100.0)], [(1.0, slowest_us)])]
    return run


def table(page):
    """Return the cells of the table that backs the answer, without its header."""
    rows = next(part for part in page.split("\n\n") if part.startswith("| workload"))
    cells = [row.split("|")[1:-1] for row in rows.splitlines()[2:]]
    return [[cell.strip() for cell in row] for row in cells]


def test_decisions_have_intervals_and_ties_are_broken():
    """A lead has its interval; a tie is named, and decided by a cost in the table."""
    rows = table(render(sweep(), "plots"))
    lead, behind, tied, smaller = rows[5:9]
    assert lead[:4] == ["5 % writes", "20 MB", "**`lmdb`**", "300/s"]
    assert re.fullmatch(r"3\.00 x \(2\.9\d to 3\.0\d\)", lead[4])
    assert behind == ["", "", "`rocksdb`", "99.9/s", "", "10 MB", "50 MB"]
    assert tied == ["5 % writes", "2 GB", "`lmdb`", "99.9/s", "", "30 MB", "50 MB"]
    assert smaller[2] == "**`rocksdb`**"
    one = r"1\.00 x \(0\.9\d to 1\.0\d\)"
    assert re.fullmatch(f"less disk space, in a tie at {one}", smaller[4])


def test_guide_gives_each_result_once():
    """One table has each comparison, and shows where the winner changes."""
    page = render(sweep(), "plots")
    chosen = [row[2].strip("*`") for row in table(page) if row[4]]
    assert chosen == ["lmdb", "lmdb"] + ["lmdb", "rocksdb"] * 2 + ["rocksdb"] * 2
    assert len(re.findall(r"\d x \(", page)) == 8
    assert page.count("300/s") == 1


def test_a_figure_other_than_the_throughput_is_named():
    """A time to open must not be taken for a latency."""
    crash = Comparison("crash", "A crash", decided_by="open_ms")
    results = [
        Result(crash, name, "synced", [{"open_ms": ms * noise} for noise in NOISE])
        for name, ms in (("lmdb", 300), ("rocksdb", 100))
    ]
    _, slow, fast = table(render(Run({}, results), "plots"))
    assert slow[2:4] == ["`lmdb`", "time to open: 300 ms"]
    assert fast[2:4] == ["**`rocksdb`**", "time to open: 100 ms"]


@pytest.mark.parametrize(
    ("spoil", "message"),
    [
        (lambda run: run.machine.update({DISTURBED: "cold 9%"}), "cold 9%"),
        (lambda run: run.machine.update({NOT_MEASURED: "crash"}), "crash"),
        (lambda run: setattr(run.results[3], "problem", "disk full"), "disk full"),
        (lambda run: run.results[3].samples.clear(), "writes-5 20 MB"),
    ],
)
def test_a_flawed_run_generates_no_guide(spoil, message, tmp_path, capsys):
    """The old guide stays, even if the flaw is in a later file."""
    run, page = sweep(), tmp_path / "guide.md"
    spoil(run)
    with pytest.raises(UsageError, match=message):
        render(run, "plots")
    files = [tmp_path / "good.parquet", tmp_path / "flawed.parquet"]
    save(sweep(), files[0])
    save(run, files[1])
    page.write_text("old")
    assert main(["bench", "report", *map(str, files), f"--guide={page}"]) == 2
    printed = capsys.readouterr()
    assert message in printed.err
    assert run.results[0].format("rate") in printed.out
    assert page.read_text() == "old"


def test_a_comparison_without_a_verdict_keeps_its_figures():
    """It is neither a lead nor a tie."""
    run = Run({}, steady(lmdb=300, rocksdb=100))
    del run.results[0].samples[3:]
    _, first, second = table(render(run, "plots"))
    assert first[2:5] == ["`lmdb`", run.results[0].format("rate"), "no verdict"]
    assert second[2:5] == ["`rocksdb`", run.results[1].format("rate"), ""]


@pytest.mark.slow
def test_reports_open_with_the_verdict_and_sort_by_size():
    """Merged runs come in any order, with other backends, and may be undecided."""
    sizes = ["20 MB", "200 MB", "2 GB", "10 GB"]
    results = [r for s in sorted(sizes) for r in steady(100, s, lmdb=3, rocksdb=1)]
    undecided = steady(5, "2 GB", lmdb=2, rocksdb=1, mykv=3)
    del undecided[0].samples[3:]
    run = Run({"processor": "Pentium"}, results + undecided)
    rows = [f"100 % writes, {size}" for size in sizes]
    for page, parts in (
        (render(run, "plots"), ["choose `lmdb`", *sizes, "--html", "Pentium"]),
        (render_html(run), ["Pentium", "<th>First place", *rows, "<img", "<details"]),
    ):
        assert sorted(parts, key=page.index) == parts


def test_a_busy_start_spoils_only_unmonitored_rounds():
    """A sweep checks each round for other load; other runs have only that reading."""
    machine = {"warning": "other work uses 99%"}
    assert "other work uses 99%" in render(Run(machine, sweep().results), "plots")
    with pytest.raises(UsageError, match="uses 99%"):
        render(Run(machine, steady(size="", lmdb=1, rocksdb=2)), "plots")


@pytest.mark.slow
@pytest.mark.sample("my *")
@pytest.mark.parametrize("name", ["GUIDE", "my (new) guide.md"])
def test_plots_are_found_under_any_name(name, tmp_path):
    """Every link is valid Markdown, and leads to a file."""
    write(with_timelines(sweep()), tmp_path / name)
    links = re.findall(r"!\[.*\]\(([^ ()]*)\)$", (tmp_path / name).read_text(), re.M)
    assert [(tmp_path / unquote(link)).is_file() for link in links] == [True]


@pytest.mark.slow
@pytest.mark.long
def test_another_backend_is_in_every_table_and_plot(tmp_path):
    """The page shows its plot, which is the same each time."""
    save(with_timelines(sweep(mykv=10)), tmp_path / "run.parquet")
    command = ["bench", "report", f"{tmp_path}/run.parquet", f"--guide={tmp_path}/g.md"]
    assert main(command) == 0
    page = (tmp_path / "g.md").read_text()
    assert page.count("| `mykv` |") == 8
    images = {path.name: path.read_text() for path in (tmp_path / "g").iterdir()}
    assert len(images) == 1
    for name, image in images.items():
        assert f"](g/{name})" in page
        assert "mykv" in ElementTree.fromstring(image).itertext()
    for plot in summaries(sweep(mykv=10)).values():
        assert "mykv" in ElementTree.fromstring(to_svg(plot)).itertext()
    assert main(command) == 0
    assert {n: (tmp_path / "g" / n).read_text() for n in images} == images


@pytest.mark.slow
@pytest.mark.sample(every=7)
@pytest.mark.parametrize("low", [0.9, 2.1, 11, 55, 101, 59_800])
@pytest.mark.parametrize("spread", [1, 1.3, 2, 3.9, 40])
def test_every_axis_has_a_scale(low, spread):
    """It takes two labels to read a value, however close the values are."""
    from matplotlib.figure import Figure

    run = Run({}, steady(100, lmdb=low, rocksdb=low * spread))
    for name in ("writes.svg", "costs.svg"):
        _, plot = summaries(run)[name]
        plot(figure := Figure())
        for axes in figure.axes:
            bottom, top = axes.get_ylim()
            assert sum(bottom <= tick <= top for tick in axes.get_yticks()) >= 2


def test_bursts_of_background_work_count():
    """A store that is faster in three rounds of four, and slower in all, loses."""
    lmdb, rocksdb = both = steady(lmdb=100, rocksdb=150)
    lmdb.samples *= 10
    rocksdb.samples = [{"rate": rate} for rate in (150, 150, 150, 20) * 20]
    assert choose(both).subject == "lmdb"
    assert rocksdb.typical("rate") == pytest.approx(400 / 7)


@pytest.mark.parametrize("rounds", [8, 30])
def test_interval_of_means_holds_its_confidence(rounds):
    """Of 1,000 comparisons of equal subjects, about 2 % claim a difference."""
    random = Random(rounds)

    def costs():
        return [random.lognormvariate(0, 0.3) for _ in range(rounds)]

    assert 5 <= sum(mean_ratio(costs(), costs()).differs for _ in range(1000)) <= 35


@pytest.mark.parametrize(
    ("before", "now", "contradicts"),
    [
        (200, 150, 0),
        (200, 100, 1),
        (200, 50, 1),
        (100, 108, 0),
        (100, 130, 1),
        (100, 70, 1),
    ],
)
def test_a_second_run_can_contradict_a_verdict(before, now, contradicts):
    """A smaller lead does not; a lost lead or a broken tie does."""
    old, new = (Run({}, steady(lmdb=rate, rocksdb=100)) for rate in (before, now))
    assert f"contradicted: {contradicts} of 1" in contradiction_report(old, new)
    assert "contradicted: 0 of 0" in contradiction_report(old, Run({}))


def on_cloud(**rates):
    """A short sweep of a later release on a limited disk."""
    results = [r for share in (50, 100) for r in steady(share, **rates)]
    for result in results:
        result.comparison = result.comparison.on_disk(str(CLOUD))
    return Run({"revstore": "9.0", "processor": "two"}, results)


@pytest.mark.parametrize(
    ("lmdb", "rocksdb", "best"),
    [(100, 400, "rocksdb"), (300, 100, "lmdb"), (100, 100, "rocksdb")],
)
def test_guide_opens_with_the_answer_for_each_disk(lmdb, rocksdb, best, tmp_path):
    """It follows the results, and each disk keeps its own release and machine."""
    old = with_timelines(sweep())
    old.machine["revstore"] = "1.0"
    files = [tmp_path / "cloud.parquet", tmp_path / "local.parquet"]
    save(with_timelines(on_cloud(lmdb=lmdb, rocksdb=rocksdb)), files[0])
    save(old, files[1])
    page = render(load(files), "plots")
    _, _, *local, cloud = page.partition("\n\n### ")[0].split("\n\n")
    assert local == [
        "**On a disk without added limits, the workload decides** (revstore 1.0).",
        "Choose `lmdb` there for these workloads:",
        "- 0 % writes\n- 5 % writes (at 20 MB)\n- 50 % writes (at 20 MB)",
        "Choose `rocksdb` there for these workloads:",
        "- 100 % writes\n- 5 % writes (at 2 GB)\n- 50 % writes (at 2 GB)",
    ]
    sentence = f"**On a disk limited to {CLOUD}, choose `{best}`** (revstore 9.0)."
    assert cloud.splitlines()[0] == sentence
    assert ("`network-disk` selects it" in cloud) == (rocksdb >= lmdb)
    assert "| processor | one | two |" in page
    rows = table(page)
    assert (len(rows), rows[17][0]) == (22, f"**On a disk limited to {CLOUD}**")
    images = re.findall(r"!\[Over time: (.*)\]\((.*)\)", page)
    titles, files = zip(*images, strict=True)
    assert titles == ("50 % writes, 2 GB", f"50 % writes, 2 GB at {CLOUD}")
    assert len(set(files)) == 2


def test_guide_admits_what_it_does_not_know():
    """Undecided comparisons are no answer, and neither is a disk that was left out."""
    run = Run({}, steady(lmdb=300, rocksdb=100))
    del run.results[0].samples[3:]
    assert "no backend is ahead" in answer(run)
    assert "`--disk cloud` adds" in answer(run)
    assert "`--disk cloud` adds" not in answer(on_cloud(lmdb=1, rocksdb=2))
