"""``revstore sim``: run seeds, report the first failure, and test the mutants."""

from __future__ import annotations

import shlex
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from itertools import islice

import click
from msgspec.structs import replace

from revstore.cli.plugin_options import GivenOptions, takes_plugin_options
from revstore_sim.consensus import with_consensus
from revstore_sim.mutants import MUTANTS, is_broken_mutant
from revstore_sim.profile import PROFILES, Profile
from revstore_sim.run import Outcome, Run

TRANSCRIPT_LINES = 60
"""Number of transcript lines to show after a failure."""
BAR_CELLS = 30


def run_seed(
    seed: int, profile: Profile, mutant: str, trace: Callable[[str], None] | None = None
) -> Outcome:
    if not mutant:
        return Run(seed, profile, trace).run()
    # A mutant's known seeds catch it only in the profile's own mode.
    run = Run(seed, replace(profile, server_seeds=0.0), trace)
    with MUTANTS[mutant].applied(run.world.report_exception):
        return run.run()


def parse_seeds(text: str) -> list[int]:
    """Parse ``7``, ``0..999`` or ``1,5,9``. Raises: click.BadParameter."""
    seeds: list[int] = []
    try:
        for part in text.split(","):
            first, dots, last = part.partition("..")
            seeds += range(int(first), int(last) + 1) if dots else [int(first)]
    except ValueError as exc:
        raise click.BadParameter(f"expected seeds like 0..99, got {text!r}") from exc
    if not seeds:
        raise click.BadParameter(f"{text!r} is an empty range; use first..last")
    return seeds


def choose_profile(name: str, steps: int | None) -> Profile:
    profile = PROFILES[name]
    return profile if steps is None else replace(profile, operations_min=steps)


def run_seeds(
    seeds: Sequence[int], profile: Profile, jobs: int, mutant: str = ""
) -> Iterator[Outcome]:
    """Run seeds in parallel; yield the outcomes in order."""
    if jobs <= 1:
        yield from (run_seed(seed, profile, mutant) for seed in seeds)
        return
    with ProcessPoolExecutor(jobs) as pool:
        futures = (pool.submit(run_seed, seed, profile, mutant) for seed in seeds)
        running = list(islice(futures, 4 * jobs))
        try:
            while running:
                yield running.pop(0).result()
                running += islice(futures, 1)
        finally:
            pool.shutdown(cancel_futures=True)


@click.command()
@click.option("--seeds", default="0..99", show_default=True, help="Seeds to run.")
@click.option("--seed", type=int, help="Run one seed.")
@click.option(
    "--profile",
    "profile_name",
    type=click.Choice(sorted(PROFILES)),
    default="standard",
    show_default=True,
    help="Types and rates of faults.",
)
@click.option(
    "--consensus",
    default="",
    metavar="NAME",
    help="Run this installed consensus plugin instead of the profile's.",
)
@click.option(
    "--option",
    "options",
    multiple=True,
    metavar="KEY=VALUE",
    help="Set an option of the consensus plugin.",
)
@click.option("--steps", type=int, help="Minimum number of client operations.")
@click.option(
    "--jobs", type=int, default=2, show_default=True, help="Number of processes."
)
@click.option("--trace", is_flag=True, help="Print the whole transcript of --seed.")
@click.option("--mutant", default="", help="Run with this deliberate bug.")
@click.option("--mutants", is_flag=True, help="Check that every mutant is detected.")
@takes_plugin_options
def sim(
    given: GivenOptions,
    seeds: str,
    seed: int | None,
    profile_name: str,
    consensus: str,
    options: tuple[str, ...],
    steps: int | None,
    jobs: int,
    trace: bool,
    mutant: str,
    mutants: bool,
) -> int:
    """Run whole clusters on a virtual clock and check their guarantees.

    A seed always produces the same run. The exit code is 1 if a check failed.
    """
    profile = choose_profile(profile_name, steps)
    name = consensus or profile.consensus
    values = given.texts_of("consensus", name, options)
    given.check_used()
    if consensus or values:
        if mutant or mutants:
            raise click.UsageError("mutants cannot be run with --consensus or --option")
        profile = with_consensus(profile, name, values)
    if mutant and mutant not in MUTANTS:
        message = f"unknown mutant {mutant!r}; valid names: {', '.join(MUTANTS)}"
        raise click.BadParameter(message)
    if mutants:
        return _test_mutants(parse_seeds(seeds), jobs, steps)
    if trace:
        if seed is None:
            raise click.UsageError("--trace requires --seed N")
        outcome = run_seed(seed, profile, mutant, click.echo)
        click.echo(f"seed {seed}: {outcome.checker or 'ok'}")
        return 0 if outcome.ok else 1
    selected_seeds = parse_seeds(seeds) if seed is None else [seed]
    return _run_all(selected_seeds, profile, min(jobs, len(selected_seeds)), mutant)


def _run_all(seeds: list[int], profile: Profile, jobs: int, mutant: str) -> int:
    total: Counter[str] = Counter()
    start = time.monotonic()
    for done, outcome in enumerate(run_seeds(seeds, profile, jobs, mutant), 1):
        total.update(outcome.counters)
        elapsed_s = time.monotonic() - start
        if not outcome.ok:
            break
        _show_progress(done, len(seeds), total["checked: operations"], elapsed_s)
    if sys.stderr.isatty():
        click.echo(err=True)
    click.echo(f"{done} runs of profile {profile.name} in {elapsed_s:.0f} s")
    for name, count in sorted(total.items()):
        click.echo(f"  {name:<42} {count:>12,}")
    if outcome.ok:
        click.echo("no violations")
        return 0
    _show_failure(outcome, profile, mutant)
    return 1


def _show_progress(done: int, count: int, operations: int, elapsed_s: float) -> None:
    """Draw a bar on a terminal; otherwise print a line every 10%."""
    eta = elapsed_s * (count - done) / done
    text = f"{done}/{count} runs, {operations:,} operations checked, {eta:.0f} s left"
    if sys.stderr.isatty():
        bar = "#" * (done * BAR_CELLS // count)
        click.echo(f"\r[{bar:.<{BAR_CELLS}}] {text}  ", nl=False, err=True)
    elif done * 10 // count > (done - 1) * 10 // count:
        click.echo(text, err=True)


def _show_failure(outcome: Outcome, profile: Profile, mutant: str) -> None:
    lines: list[str] = []
    rerun = run_seed(outcome.seed, profile, mutant, lines.append)
    click.echo(
        f"\nseed {outcome.seed} failed check: {outcome.checker}\n{outcome.message}"
    )
    click.echo(f"\nlast lines of the transcript ({len(lines)} in total):")
    for line in lines[-TRANSCRIPT_LINES:]:
        click.echo(f"  {line[:200]}")
    command = f"revstore sim --seed {outcome.seed} --profile {profile.name}"
    original = PROFILES[profile.name]
    if profile.consensus != original.consensus:
        command += f" --consensus {profile.consensus}"
    for key, value in profile.consensus_options:
        command += f" --option {shlex.quote(f'{key}={value}')}"
    if profile.operations_min != original.operations_min:
        command += f" --steps {profile.operations_min}"
    if mutant:
        command += f" --mutant {mutant}"
    click.echo(f"\nto reproduce:  {command} --trace")
    if rerun.checker != outcome.checker:
        click.echo("the rerun had a different result; please report this simulator bug")


def _test_mutants(seeds: list[int], jobs: int, steps: int | None) -> int:
    missed = 0
    for name, mutant in MUTANTS.items():
        profile = choose_profile(mutant.profile, steps)
        seeds_to_try = list(dict.fromkeys([*mutant.seeds, *seeds]))
        outcomes = run_seeds(seeds_to_try, profile, jobs, name)
        failed = next((outcome for outcome in outcomes if not outcome.ok), None)
        if failed is None:
            result = f"MISSED in {len(seeds)} seeds of {profile.name}"
        elif is_broken_mutant(failed.message):
            result = f"BROKEN, fix the mutant: {failed.message}"
        else:
            result = f"caught by seed {failed.seed} of {profile.name}: {failed.checker}"
        missed += not result.startswith("caught")
        click.echo(f"  {name:<28} {result}")
    click.echo(f"{len(MUTANTS) - missed} of {len(MUTANTS)} mutants caught")
    return 1 if missed else 0
