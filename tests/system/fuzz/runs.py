"""Runs a fuzzer with a reproducible seed."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from random import Random

from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st

SEED_VARIABLE = "REVSTORE_SEED"
LONG_FACTOR = 20


def run(body: Callable[[Random], None], examples: int, long_run: bool) -> None:
    """Call ``body`` repeatedly. Long runs use Hypothesis, so failures are shrunk.

    The server keeps its state between examples, so a failing example may pass on its
    own. The seed reproduces the whole run.
    """
    value = int(os.environ.get(SEED_VARIABLE, 1))
    option = " and --long" if long_run else ""
    sys.stdout.write(f"replay with {SEED_VARIABLE}={value}{option}\n")
    if not long_run:
        random = Random(value)
        for _ in range(examples):
            body(random)
        return

    @seed(value)
    @settings(
        max_examples=examples * LONG_FACTOR,
        database=None,
        phases=(Phase.generate, Phase.shrink),
        suppress_health_check=list(HealthCheck),
    )
    @given(st.randoms(use_true_random=False))
    def attempt(random: Random) -> None:
        body(random)

    attempt()
