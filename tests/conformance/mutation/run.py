"""Measures the conformance suite against mutants of an SQLite backend and log.

Each mutant runs the quick checks, cheapest first, until one fails; an unknown survivor
then runs the full checks. Exits with 1 if a mutant survives that ``survivors.toml`` does
not classify, or if a classified one is killed.
"""

from __future__ import annotations

import multiprocessing
import os
import resource
import shutil
import signal
import sys
import tomllib
from collections import Counter
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from revstore_conformance import resources
from revstore_conformance.deadline import run_with_deadline
from revstore_conformance.failures import Unsupported
from revstore_conformance.harness import Subject
from tests.conformance.mutation.mutants import mutants
from tests.support.repository import REPOSITORY

SURVIVORS = Path(__file__).with_name("survivors.toml")
TARGETS = {
    "direct": ("backend", "tests/support/direct_sqlite/backend.py"),
    "sqlitelog": ("wal", "tests/support/direct_sqlitelog/log.py"),
}
UNMET_CLAUSES = ("B-31", "B-32", "B-34")
"""The unchanged ``direct`` backend breaks these, so their checks cannot judge a mutant."""
FULL = "-full"
"""Marks the name of a check that runs at full scale."""
CALL_TIMEOUT_S = 4.0
CHEAP_S = 0.1
"""CPU time up to which a check is cheap enough to run on classified survivors too."""
MEMORY_BYTES_MAX = 4 << 30

Costs = dict[str, float]


def source_file(plugin: str) -> Path:
    return REPOSITORY / TARGETS[plugin][1]


def classified(plugin: str) -> dict[str, str]:
    """Return the class of each known survivor."""
    groups = tomllib.loads(SURVIVORS.read_text("utf-8"))[plugin]
    return {name: group["class"] for group in groups for name in group["mutants"]}


def subject(plugin: str, quick: bool = True) -> Subject:
    module = f"{source_file(plugin).parent.name}.plugin"
    return Subject(kind=TARGETS[plugin][0], module=module, name=plugin, quick=quick)


def run_checks(plugin: str, source: str, checks: list[str]) -> tuple[str, Costs]:
    """Return the first check that fails, or "", and the CPU time of those that pass."""
    costs: Costs = {}
    with TemporaryDirectory(prefix="mutant-", ignore_cleanup_errors=True) as root:
        original = source_file(plugin)
        package = shutil.copytree(original.parent, Path(root) / original.parent.name)
        (package / original.name).write_text(source, "utf-8")
        reader, writer = multiprocessing.Pipe(duplex=False)
        process = multiprocessing.get_context("fork").Process(
            target=_work, args=(plugin, Path(root), checks, reader, writer)
        )
        process.start()
        writer.close()
        with reader, suppress(EOFError):
            while len(costs) < len(checks) and (cost := reader.recv()) is not None:
                costs[checks[len(costs)]] = cost
        assert process.pid is not None
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.join()
    return "".join(checks[len(costs) :][:1]), costs


def _work(
    plugin: str, root: Path, checks: list[str], reader: Connection, results: Connection
) -> None:
    """Send each check's cost, or None once a check fails."""
    reader.close()  # Sending then fails if the parent is gone.
    os.setsid()
    os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    resources.RELEASE_TIMEOUT_S = 0.5
    sys.path.insert(0, str(root))
    for name in checks:
        start = sum(os.times()[:4])
        has_passed = _passes(plugin, name, root)
        results.send(sum(os.times()[:4]) - start if has_passed else None)


def _passes(plugin: str, name: str, root: Path) -> bool:
    under_test = subject(plugin, quick=not name.endswith(FULL))
    harness = under_test.harness(root / name)
    check = under_test.checks()[name.removesuffix(FULL)]

    def perform() -> None:
        with harness:
            harness.perform(check)

    error = run_with_deadline(perform, CALL_TIMEOUT_S)
    return error is None or isinstance(error, Unsupported)


def measure(plugin: str, only: tuple[str, ...], thorough: bool) -> bool:
    """Print each mutant's fate and the score; return True if all are as classified."""
    source, known = source_file(plugin).read_text("utf-8"), classified(plugin)
    usable = [
        name
        for name, check in subject(plugin).checks().items()
        if not (check.__doc__ or "").startswith(UNMET_CLAUSES)
    ]
    failed, costs = run_checks(plugin, source, usable)
    if failed:
        raise click.ClickException(f"{plugin} fails {failed} without any mutation")
    kills, fates = Counter[tuple[str, str]](), Counter[str]()
    for mutant in mutants(source):
        if only and not any(text in mutant.name for text in only):
            continue
        scope = mutant.name.partition(":")[0]
        # A check that has killed a mutant of this function will probably do so again.
        checks = sorted(
            costs, key=lambda c: (costs[c] + 0.01) / (1 + 9 * kills[scope, c])
        )
        if mutant.name not in known:
            # Larger crash checks find more; the other checks rarely do.
            by_kind = sorted(checks, key=lambda c: "sync" not in c and "power" not in c)
            checks += [check + FULL for check in by_kind]
        elif not thorough:
            checks = [check for check in checks if costs[check] <= CHEAP_S]
        killer, _ = run_checks(plugin, mutant.source, checks)
        kills[scope, killer] += 1
        if killer:
            fate = "MISCLASSIFIED" if mutant.name in known else "killed"
        else:
            fate = known.get(mutant.name, "UNCLASSIFIED")
        fates[fate] += 1
        click.echo(f"{fate:20} {mutant.name}" + (killer and f"  [{killer}]"))
    counts = ", ".join(f"{count} {fate}" for fate, count in sorted(fates.items()))
    click.echo(f"{plugin}: {fates.total()} mutants: {counts}")
    return not any(fate.isupper() for fate in fates)


@click.command(help=__doc__)
@click.argument("plugins", nargs=-1, type=click.Choice(list(TARGETS)))
@click.option("--only", multiple=True, help="Run the mutants with this in their name.")
@click.option(
    "--thorough", is_flag=True, help="Run all quick checks on known survivors too."
)
def main(plugins: tuple[str, ...], only: tuple[str, ...], thorough: bool) -> None:
    with TemporaryDirectory() as cache:
        # Child processes spend most of their time compiling if they cannot cache it.
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        os.environ["PYTHONPYCACHEPREFIX"] = cache
        results = [measure(plugin, only, thorough) for plugin in plugins or TARGETS]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
