"""One of three real members has a file damaged, and must recover unaided.

A case is an engine, a kind of file, a kind of damage, and a stopped or running member.
No case is repeated before all others have been tried.
Set DAMAGE_SEED to repeat a sweep, and DAMAGE_TRIALS to change its length.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import time
from collections import Counter
from contextlib import suppress
from itertools import product
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

from revstore_member.replica.startup.layout import HISTORY
from tests.support.cluster import Cluster, MemberProcess
from tests.support.faults.damage import KINDS, damage, files_by_kind
from tests.support.servers import members

pytestmark = pytest.mark.slow

FLAGS = (
    "--scrub-interval=700ms",
    "--snapshot-count=10",
    "--snapshot-catchup-entries=5",
    "--backend-batch-interval=50ms",
    "--set=segment.segment_bytes=65536",
)
EAGER_SCRUB = """
import runpy, sys
from revstore_member.replica.damage import scrubber
scrubber.TIME_SHARE_MAX = 0.5
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""On a busy machine, a scrub with its usual share of the time would take a minute."""
KEYS = 300
TRIALS_PER_COMPACTION = 20
"""Every trial waits for scrubs, which take longer as the history grows."""
DATA_FILE = re.compile(r".*\.(wal|sst|log)|data\.mdb|MANIFEST-N|CURRENT|durable")
"""These files tend to come before locks and the like, which helps a short sweep."""


class Case(NamedTuple):
    backend: str
    file: str
    kind: str
    is_running: bool


def report(*parts: object) -> None:
    print(*parts)  # noqa: T201 - shown with -s, or if the sweep fails


class Sweep:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster, self.random = cluster, Random(seed)
        self.acknowledged: dict[bytes, bytes] = {}
        self.outcomes = Counter[str]()
        self.tried = Counter[Case]()
        """The number of trials of every case that has been possible so far."""

    def write(self, member: MemberProcess, transactions: int) -> None:
        random = self.random
        for _ in range(transactions):
            pairs = {
                b"key-%04d" % number: random.randbytes(random.choice((8, 80, 800)))
                for number in random.sample(range(KEYS), 12)
            }
            members.put(member, pairs)
            self.acknowledged |= pairs

    def trial(self, number: int) -> None:
        """Damage one file, and wait until the member has the right data again."""
        random, cluster = self.random, self.cluster
        case = self._next_case()
        everyone = random.sample(list(cluster.members.values()), 3)
        victim = next(member for member in everyone if member.backend == case.backend)
        peer = next(member for member in everyone if member is not victim)
        older = cluster.path / "older"
        shutil.rmtree(older, ignore_errors=True)
        with suppress(shutil.Error):  # A running member may delete a file.
            shutil.copytree(victim.data_dir, older)
        self.write(peer, random.randint(2, 12))
        if not case.is_running:
            # A clean stop would remove the file "open".
            (victim.kill if case.file == "open" or number % 2 else victim.stop)()
        report(f"trial {number}, {case}:", self._damage(victim, case, older))
        if case.is_running:
            self.write(peer, 3)
            assert members.contents(victim) in (None, self.acknowledged)
            members.wait_until_verified(victim)
            # Some files are only read at startup.
            random.choice((victim.stop, victim.kill))()
        victim.spawn()
        self.write(peer, 1)
        assert members.until(lambda: members.contents(victim), "a read") == (
            self.acknowledged
        )
        members.wait_until_verified(victim, is_new=True)
        members.assert_consistent(cluster, self.acknowledged)
        kept = victim.data_dir / "damaged"
        self.outcomes["repaired" if kept.exists() else "needed no repair"] += 1
        shutil.rmtree(kept, ignore_errors=True)
        # A member gives up after three recent repairs, so make them old.
        (victim.data_dir / HISTORY).write_text('{"times": [0]}')

    def _next_case(self) -> Case:
        cases = sorted(
            {
                Case(member.backend, *rest)
                for member in self.cluster.members.values()
                for rest in product(
                    files_by_kind(member.data_dir), KINDS, (False, True)
                )
            }
        )
        self.tried.update(dict.fromkeys(cases, 0))
        fewest = min(self.tried[case] for case in cases)
        cases = [case for case in cases if self.tried[case] == fewest]
        weights = [8 if DATA_FILE.fullmatch(Path(c.file).name) else 1 for c in cases]
        return self.random.choices(cases, weights)[0]

    def _damage(self, victim: MemberProcess, case: Case, older: Path) -> str:
        paths = files_by_kind(victim.data_dir).get(case.file, [])
        for path in self.random.sample(paths, len(paths)):
            with suppress(FileNotFoundError):  # A running member may delete a file.
                older_file = older / path.relative_to(victim.data_dir)
                done = damage(path, case.kind, self.random, older_file)
                self.tried[case] += 1
                return done
        self.outcomes["had no such file"] += 1
        return "no such file at the moment"


@pytest.mark.timeout(0)
@pytest.mark.long
def test_one_of_three(tmp_path: Path, long_run: bool) -> None:
    """The member ends healthy with equal hashes, and nothing acknowledged is lost."""
    seed = int(
        os.environ.get("DAMAGE_SEED", Random().randrange(10**6) if long_run else 1)
    )
    trials = int(os.environ.get("DAMAGE_TRIALS", 500 if long_run else 3))
    report(f"DAMAGE_SEED={seed}")
    cpu_s, wall_s = sum(os.times()[:4]), time.monotonic()
    with Cluster(tmp_path, ("lmdb", "rocksdb", "lmdb"), FLAGS) as cluster:
        for member in cluster.members.values():
            member.command[:0] = sys.executable, "-c", EAGER_SCRUB
        cluster.start()
        sweep = Sweep(cluster, seed)
        sweep.write(cluster.members["a"], 25)
        for number in range(trials):
            sweep.trial(number)
            if (number + 1) % TRIALS_PER_COMPACTION == 0:
                members.compact(cluster.members["a"])
    report(dict(sweep.outcomes), f"{len(+sweep.tried)} of {len(sweep.tried)} cases")
    report("files:", *sorted({case.file for case in sweep.tried}))
    cpu_s, wall_s = sum(os.times()[:4]) - cpu_s, time.monotonic() - wall_s
    report(f"per trial: {cpu_s / trials:.1f} s of CPU, {wall_s / trials:.1f} s in all")
