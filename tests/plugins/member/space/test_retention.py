"""Auto-compaction keeps its clock, and never discards what the retention covers."""

import shutil
from random import Random

import pytest

from revstore_member.replica.space import downtime
from revstore_member.replica.space.downtime import Clocks, Elapsed
from revstore_member.replica.space.retention_file import FILE_NAME
from tests.support.members.fixtures import make_cluster
from tests.support.members.virtual_shell import VirtualShell

__all__ = ["make_cluster"]

RETENTION_S = 100.0
SETTINGS = {"auto_compaction_retention": RETENTION_S, "heartbeat_s": 5.0}
YEAR_S = 3e7


class Machine:
    """Clocks whose true time is that of a virtual clock."""

    def __init__(self, monkeypatch, clock):
        self.clock = clock
        self.error_s = 0.0
        self.booted_at = -1000.0
        monkeypatch.setattr(downtime, "read_clocks", self.read)

    def read(self):
        now = self.clock.time
        return Clocks(now + self.error_s, now - self.booted_at, f"{self.booted_at}")


@pytest.fixture
def shell(tmp_path, monkeypatch):
    shell = VirtualShell(tmp_path / "data")
    shell.machine = Machine(monkeypatch, shell.clock)
    yield shell
    shell.close()


def write(shell):
    return shell.wait(shell.put(b"key")).revision


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        (Clocks(1060, 560, "a"), 60),
        (Clocks(1060 + YEAR_S, 560, "a"), 60),
        (Clocks(900, 560, "a"), 0),
        (Clocks(1000 + YEAR_S, 20, "b"), 20),
        (Clocks(1060, 9000, "b"), 0),
    ],
)
def test_only_certain_time_counts(later, expected):
    """The rows of the table, with a system clock that has stepped either way."""
    assert Elapsed(0).extend(Clocks(1000, 500, "a"), later).counted_s == expected


@pytest.mark.slow
def test_machine_that_is_mostly_off(shell):
    """It boots for one short run in each retention period."""
    revisions = []
    for _ in range(5):
        shell.machine.booted_at = shell.clock.time - 1
        store = shell.serve(backend="lmdb", **SETTINGS).store
        shell.advance(5.0)
        revisions.append(write(shell))
        shell.close()
        shell.clock.time += RETENTION_S
    assert store.compact_revision == revisions[-3]


@pytest.mark.slow
def test_clock_that_is_ahead_at_every_boot(shell):
    """It is corrected during each run, as with a hardware clock in another time zone."""
    for _ in range(4):
        shell.machine.booted_at = shell.clock.time - 1
        shell.machine.error_s = YEAR_S
        store = shell.serve(backend="lmdb", **SETTINGS).store
        write(shell)
        shell.advance(5.0)
        shell.machine.error_s = 0
        shell.close()
        shell.clock.time += 2
    assert store.compact_revision == -1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "error_s"), list(enumerate([0, 0, -YEAR_S, YEAR_S, 90]))
)
def test_restarts_and_clock_steps(shell, seed, error_s):
    """No run lasts for the retention. Old history goes, and young history never does."""
    random = Random(seed)
    written_at = {}
    for _ in range(25):
        store = shell.serve(backend="lmdb", **SETTINGS).store
        for _ in range(random.randint(1, 6)):
            written_at[write(shell)] = shell.clock.time
            shell.advance(5.0)
            ages = {each: shell.clock.time - at for each, at in written_at.items()}
            assert ages.get(store.compact_revision, YEAR_S) >= RETENTION_S
        if not error_s:
            kept = [age for each, age in ages.items() if each > store.compact_revision]
            assert max(kept) < 2 * RETENTION_S
        random.choice([shell.close, shell.crash])()
        shell.clock.time += random.choice([1, 30])
        if error_s:
            shell.machine.error_s = random.choice([0, error_s])
            if random.random() < 0.3:
                shell.machine.booted_at = shell.clock.time - 1
    assert store.compact_revision > 1


def test_revision_mode_compacts_after_a_restart(shell):
    """No run lasts for five minutes."""
    settings = {"auto_compaction_mode": "revision", "auto_compaction_retention": 3}
    shell.serve(backend="lmdb", **settings)
    revision = [write(shell) for _ in range(9)][-1]
    shell.close()
    store = shell.serve(backend="lmdb", **settings).store
    shell.advance(1.0)
    assert store.compact_revision == revision - 3


def test_new_leaders_continue_the_clock(make_cluster):
    """No member leads for as long as the retention."""
    cluster = make_cluster(auto_compaction_retention=4.0)
    cluster["a"].write(b"key")
    store = cluster["a"].replica.store
    for old, new in ("ab", "bc", "ca"):
        assert store.compact_revision < 2
        cluster.advance(1.6)
        cluster[old].replica.transfer_leader(cluster[new].id, lambda error: None)
        cluster.until(lambda name=new: cluster[name].replica.is_leader)
    assert store.compact_revision == 2


@pytest.mark.slow
@pytest.mark.parametrize("origin", ["own", "moved", "other store", "rolled back"])
def test_file_from_another_history_compacts_nothing(shell, tmp_path, origin):
    """The other history has had the same revisions, and for long enough."""
    ours = shell.path

    def run(path, writes, **settings):
        shell.path = path
        shell.serve(backend="lmdb", **settings)
        for _ in range(writes):
            write(shell)
        shell.close()

    run(ours, 1)
    theirs = tmp_path / "theirs" if origin == "other store" else ours
    shutil.copytree(ours, tmp_path / "backup")
    run(theirs, 3, unix_time=2.0, **SETTINGS)
    content = (theirs / FILE_NAME).read_bytes()
    shell.clock.time += 2 * RETENTION_S
    if origin == "rolled back":
        shutil.rmtree(ours / "member")
        shutil.copytree(tmp_path / "backup" / "member", ours / "member")
    run(ours, 5)
    if theirs != ours:
        (ours / FILE_NAME).write_bytes(content)
    if origin == "moved":  # As a build cache does before each run.
        shell.path = shutil.copytree(ours, tmp_path / "moved")
    store = shell.serve(backend="lmdb", **SETTINGS).store
    shell.advance(10.0)
    assert store.compact_revision == (5 if origin in ("own", "moved") else -1)
