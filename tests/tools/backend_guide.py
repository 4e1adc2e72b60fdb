"""Fills in the measured part of ``docs/choosing-a-backend.md``, and draws its plots.

Usage: python -m tests.tools.backend_guide
"""

import shutil
from statistics import median_low

from revstore.cli import output
from revstore_bench import findings, guide, host, plots, results
from revstore_bench.workload import SWEEP
from tests.support.repository import REPOSITORY

PAGE = REPOSITORY / "docs/choosing-a-backend.md"
BEGIN = "<!-- results: begin (generated) -->"
END = "<!-- results: end -->"


def load_run(page=PAGE):
    """Return the results of ``make bench-docs``, in the order of a whole sweep."""
    run = results.load(sorted(page.parent.glob("runs/backends*.parquet")))
    run.results.sort(key=lambda result: SWEEP.index(result.comparison.name.split()[0]))
    return run


def fill_in(text, run):
    """Return the page, with this run's results between its markers."""
    before, rest = text.split(BEGIN)
    _, after = rest.split(END)
    parts = [
        guide.recommendation(run, PAGE.stem),
        "### How it was measured\n",
        _describe_machine(run),
    ]
    return "\n".join([f"{before}{BEGIN}\n", *parts, f"{END}{after}"])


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
