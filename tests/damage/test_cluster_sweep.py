"""One of three real members has a file damaged, and must recover unaided.

Set DAMAGE_SEED to repeat a sweep, and DAMAGE_TRIALS to change its length.
"""

from __future__ import annotations

import os
import re
import shutil
from collections import Counter
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from tests.damage import members
from tests.support.cluster import Cluster, MemberProcess
from tests.support.damage import KINDS, damage, files_by_kind

pytestmark = pytest.mark.slow

FLAGS = (
    "--scrub-interval=300ms",
    "--snapshot-count=10",
    "--snapshot-catchup-entries=5",
    "--backend-batch-interval=50ms",
    "--set=segment.segment_bytes=65536",
)
KEYS = 300
DATA_FILE = re.compile(r".*\.(wal|sst|log)|data\.mdb|MANIFEST-\d+|CURRENT|durable")
"""These files are damaged more often than locks and the like."""


def report(*parts: object) -> None:
    print(*parts)  # noqa: T201 - shown with -s, or if the sweep fails


class Sweep:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster, self.random = cluster, Random(seed)
        self.acknowledged: dict[bytes, bytes] = {}
        self.outcomes = Counter[str]()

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
        """Damage one file; the kinds of damage and the two modes take turns."""
        random, cluster = self.random, self.cluster
        victim, peer = random.sample(list(cluster.members.values()), 2)
        kind, is_running = KINDS[number % len(KINDS)], number % 2 == 1
        older = cluster.path / "older"
        shutil.rmtree(older, ignore_errors=True)
        with suppress(shutil.Error):  # A running member may delete a file.
            shutil.copytree(victim.data_dir, older)
        self.write(peer, random.randint(2, 12))
        if not is_running:
            random.choice((victim.stop, victim.kill))()
        report(
            f"trial {number}, running={is_running}:", self._damage(victim, kind, older)
        )
        if is_running:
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
        members.wait_until_verified(victim)
        members.assert_consistent(cluster, self.acknowledged)
        kept = victim.data_dir / "damaged"
        self.outcomes["repaired" if kept.exists() else "needed no repair"] += 1
        shutil.rmtree(kept, ignore_errors=True)

    def _damage(self, victim: MemberProcess, kind: str, older: Path) -> str:
        while True:
            groups = list(files_by_kind(victim.data_dir).values())
            weights = [8 if DATA_FILE.fullmatch(g[0].name) else 1 for g in groups]
            with suppress(FileNotFoundError):  # A running member may delete a file.
                path = self.random.choice(self.random.choices(groups, weights)[0])
                older_file = older / path.relative_to(victim.data_dir)
                return damage(path, kind, self.random, older_file)


@pytest.mark.timeout(0)
def test_one_of_three(tmp_path: Path, long_run: bool) -> None:
    """The member ends healthy with equal hashes, and nothing acknowledged is lost."""
    seed = int(
        os.environ.get("DAMAGE_SEED", Random().randrange(10**6) if long_run else 1)
    )
    trials = int(os.environ.get("DAMAGE_TRIALS", 500 if long_run else 3))
    report(f"DAMAGE_SEED={seed}")
    with Cluster(tmp_path, ("lmdb", "rocksdb", "lmdb"), FLAGS) as cluster:
        cluster.start()
        sweep = Sweep(cluster, seed)
        sweep.write(cluster.members["a"], 25)
        for number in range(trials):
            sweep.trial(number)
    report(dict(sweep.outcomes))
