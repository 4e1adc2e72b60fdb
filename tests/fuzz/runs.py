"""Run Hypothesis with a reproducible seed."""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable
from typing import TypeVar

from hypothesis import HealthCheck, Phase, given, note, seed, settings
from hypothesis import strategies as st
from hypothesis.errors import HypothesisWarning

SEED_VARIABLE = "REVSTORE_SEED"
LONG_FACTOR = 20

Drawn = TypeVar("Drawn")


def run(
    name: str,
    default_seed: int,
    examples: int,
    strategy: st.SearchStrategy[Drawn],
    body: Callable[[Drawn], None],
    long_run: bool,
) -> None:
    """Run ``body`` on each example; a failure prints the command to replay it.

    The server keeps its state between examples, so a failing example may pass on its
    own. The seed reproduces the whole run.
    """
    chosen = int(os.environ.get(SEED_VARIABLE, default_seed))
    option = " --long" if long_run else ""
    command = f"{SEED_VARIABLE}={chosen} pytest -n 0 tests/fuzz -k {name}{option}"

    @seed(chosen)
    @settings(
        max_examples=examples * (LONG_FACTOR if long_run else 1),
        deadline=None,
        database=None,
        phases=(Phase.generate,) if not long_run else (Phase.generate, Phase.shrink),
        suppress_health_check=list(HealthCheck),
    )
    @given(strategy)
    def attempt(drawn: Drawn) -> None:
        note(f"replay: {command}")
        body(drawn)

    with warnings.catch_warnings():
        # Failing examples can be a megabyte long; the seed reproduces them.
        warnings.simplefilter("ignore", HypothesisWarning)
        attempt()
