"""Drive a seeded differential run, and shrink it if the servers differ."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from random import Random
from tempfile import mkdtemp

from tests.support.differential.differences import Differences
from tests.support.differential.generate import Generator
from tests.support.differential.ops import TXN_OPS_MAX, Op
from tests.support.differential.runner import MismatchError, Runner
from tests.support.differential.sides import Side
from tests.support.etcd import start_etcd
from tests.support.server import start_server

SEED_VARIABLE = "REVSTORE_SEED"
FAILURES = (MismatchError, TimeoutError, ConnectionError)
"""Exceptions that mean the servers differ."""


def get_seed(default: int) -> int:
    """Return the seed from the environment, or the default."""
    return int(os.environ.get(SEED_VARIABLE, default))


class Run:
    """One run's recorded operations and the differences they exercised."""

    def __init__(self, backend: str, directory: Path) -> None:
        self.backend = backend
        self.directory = directory
        self.differences = Differences()
        self.ops: list[Op] = []
        self.final_revision = 0

    def replay(self, ops: Sequence[Op]) -> None:
        """Run these operations. Raises: one of FAILURES."""
        asyncio.run(self._run_in_lockstep(iter(ops), None))

    def reproduces(self, ops: Sequence[Op]) -> bool:
        """Return whether these operations cause a mismatch on fresh servers."""
        try:
            Run(self.backend, Path(mkdtemp(dir=self.directory))).replay(ops)
        except FAILURES:
            return True
        return False

    def generate(self, seed: int, op_count: int, restarts: int) -> None:
        """Run ``op_count`` random operations. Raises: one of FAILURES."""
        generator = Generator(Random(seed))
        ops = self._generate_ops(generator, op_count, restarts)
        asyncio.run(self._run_in_lockstep(ops, generator))

    def _generate_ops(
        self, generator: Generator, op_count: int, restarts: int
    ) -> Iterable[Op]:
        interval = op_count // (restarts + 1)
        restarts_done = 0
        while len(self.ops) < op_count:
            ops = generator.next()
            if restarts_done < restarts and len(self.ops) >= interval * (
                restarts_done + 1
            ):
                ops = generator.restart(kill=restarts_done % 2 == 0)
                if restarts_done == 0:
                    yield from generator.all_differences()
                    yield from generator.compacted_deletion()
                restarts_done += 1
            yield from ops

    async def _run_in_lockstep(
        self, ops: Iterable[Op], generator: Generator | None
    ) -> None:
        with (
            start_etcd(self.directory / "etcd", max_txn_ops=TXN_OPS_MAX) as etcd,
            start_server(
                self.backend,
                self.directory / "revstore",
                max_txn_ops=TXN_OPS_MAX,
                # Like etcd, revstore then keeps the hash of each compaction.
                feature_gates="CompactHashCheck=true",
            ) as revstore,
        ):
            runner = Runner(Side(etcd), Side(revstore), self.differences)
            try:
                for op in ops:
                    self.ops.append(op)
                    await runner.run(op)
                    if generator is not None:
                        generator.revision = runner.revision
                        generator.compacted = max(runner.compacted, 0)
                await runner.finish()
            finally:
                self.final_revision = runner.revision
                await runner.close()


def shrink(
    ops: Sequence[Op], differs: Callable[[Sequence[Op]], bool], runs_max: int
) -> list[Op]:
    """Shrink a failing list by dropping chunks for as long as it still fails."""
    best = list(ops)
    runs = 0
    size = max(len(best) // 2, 1)
    while size and runs < runs_max:
        start = 0
        while start < len(best) and runs < runs_max:
            candidate = best[:start] + best[start + size :]
            runs += 1
            if differs(candidate):
                best = candidate
            else:
                start += size
        size //= 2
    return best
