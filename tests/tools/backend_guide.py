"""Fills in the measured parts of ``docs/choosing-a-backend.md``, and draws its plots.

Usage: python -m tests.tools.backend_guide
"""

import shutil
from statistics import median_low

from revstore.cli import output
from revstore_bench import findings, guide, host, overview, plots, results, tables
from revstore_bench.answer import answer
from revstore_bench.sections import code
from revstore_bench.workload import SWEEP
from tests.support.repository import REPOSITORY

PAGE = REPOSITORY / "docs/choosing-a-backend.md"


def load_run(page=PAGE):
    """Return the results of ``make bench-docs``, in the order of a whole sweep."""
    run = results.load(sorted(page.parent.glob("runs/backends*.parquet")))
    run.results.sort(key=lambda result: SWEEP.index(result.comparison.name.split()[0]))
    return run


def fill_in(text, run):
    """Return the page, with this run's results between its markers."""
    evidence = guide.evidence(run, PAGE.stem)
    machine = _describe_machine(run)
    text = _replace(text, "answer", _ratios(run), f"{answer(run)}\n")
    return _replace(text, "results", evidence, "### How it was measured\n", machine)


def update(page=PAGE):
    """Rewrite the page and its plots, unless the run is flawed."""
    run = load_run(page)
    text = fill_in(page.read_text("utf-8"), run)
    images = plots.draw(run)
    folder = page.with_suffix("")
    shutil.rmtree(folder)
    folder.mkdir()
    for name, image in images.items():
        (folder / name).write_text(image, "utf-8")
    page.write_text(text, "utf-8")
    output.warn(*findings.warnings(run).lines)


def _replace(text, name, *parts):
    begin, end = f"<!-- {name}: begin (generated) -->", f"<!-- {name}: end -->"
    before, rest = text.split(begin)
    _, after = rest.split(end)
    return "\n".join([f"{before}{begin}\n", *parts, f"{end}{after}"])


def _ratios(run):
    """Return a report's opening table, without the speeds that the page gives later."""
    built = overview.build(run)
    table = [["workload", *map(code, built.contenders)]]
    for heading, lines in built.groups.items():
        table.append([f"**{heading}**", *[""] * len(built.contenders)])
        for line in lines:
            title = line.title
            if line.measure != built.usual_measure:
                title += f" ({line.measure})"
            table.append([title, *map(_ratio, line.cells)])
    return tables.markdown(table)


def _ratio(cell):
    return ", ".join(filter(None, [overview.headline(cell), overview.qualifier(cell)]))


def _describe_machine(run):
    machine = run.machine
    syncs_us = [int(each[host.SYNC].split()[0]) for each in run.machines.values()]
    return (
        f"The machine has {machine['processor']} and {machine['memory']} of memory, "
        f"and runs {machine['system']}.\n"
        f"A {host.SYNC} takes {median_low(syncs_us)} us on its disk.\n"
    )


if __name__ == "__main__":
    update()
