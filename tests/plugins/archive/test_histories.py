"""Seeded histories in which the bucket, the link, the keys and the members all fail.

``ARCHIVE_SEEDS="7 8"`` replays seeds.
"""

import os
from collections import Counter

import pytest

from revstore.errors import ConfigError, RevstoreError
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore_archive import backlog, bases, catalog, merging, segments
from revstore_archive.buckets import TransientError
from revstore_archive.inspection import list_ranges, verify_span
from revstore_archive.keys import new_key
from revstore_archive.options import open_archive
from revstore_archive.selection import read_spans
from revstore_archive.times import format_time
from revstore_commands.offline.replay import ScratchStore
from tests.plugins.archive.simulation import (
    START_US,
    URL,
    Killed,
    World,
    denied,
)

pytestmark = pytest.mark.slow
pytest.importorskip("pyrage")

CHECK_S = 20
ROUNDS = 120
SLOW_ROUNDS = 60
"""The further rounds that may pass during requests."""
HARMLESS = (
    "outage",
    "flaky",
    "slow",
    "deny",
    "kill",
    "stop",
    "cut off",
    "all",
    "rotate",
)
HARMFUL = ("lose", "alter", "rot", "truncate", "replace key", "forget key")
EXERCISED = (
    *("merges", "second-level merges", "kills in a merge", "holes", "gaps", "expiries"),
    *("reported and restored", "refused", "uncertain", "verified"),
)


class FaultyWorld(World):
    def __init__(self, seed, directory, monkeypatch):
        self.faults, self.hashes, self.depth = {}, [], 0
        self.slow_rounds, self.racing = SLOW_ROUNDS, 0
        self.keys = [new_key()] * (seed % 2)
        (directory / "key").write_text("".join(self.keys))
        super().__init__(
            seed,
            directory,
            monkeypatch,
            archive_check_interval=f"{CHECK_S}s",
            archive_base_interval=("30s", "100s", "1h", "1h")[seed // 2 % 4],
            archive_retention=("20s", None, "60s")[seed // 8 % 3],
            archive_key_file=directory / "key" if self.keys else None,
        )
        self.kinds = HARMLESS + HARMFUL * (seed % 5 > 1)
        self.harmed_us = 0

    def commit(self, data):
        self.hashes = self.hashes or [self.store.hashes()]
        super().commit(data)
        self.hashes.append(self.store.hashes())

    def write(self):
        random, request = self.random, InternalRaftRequest()
        request.header.ID = number = len(self.entries) + 1
        lease, user = random.randrange(1, 4), f"user{random.randrange(3)}"
        match random.randrange(10):
            case 0:
                request.lease_grant.ID, request.lease_grant.TTL = lease, 600
            case 1:
                request.lease_revoke.ID = lease
            case 2:
                request.auth_user_add.name = user
                request.auth_user_add.options.no_password = True
            case 3:
                request.auth_user_delete.name = user
            case 4:
                request.authenticate.name = user
                request.authenticate.simple_token = "live-token"
            case 5:
                request.compaction.revision = self.positions[-1].revision - 1
            case _:
                request.put.key, request.put.value = b"%d" % (number % 7), bytes(number)
                request.put.lease = lease * (number % 3 == 0)
        if self.leader.leads:
            self.commit(request.SerializeToString())

    def link(self, actor, kind, name, action):
        random, faults = self.random, self.faults
        is_slow = random.random() < (0.2 if "slow" in faults else 0)
        if (is_slow or random.random() < self.racing) and not self.depth:
            self.depth += 1
            for _ in range(min(random.randrange(1, 9), self.slow_rounds)):
                self.slow_rounds -= 1
                self.work()
            self.depth -= 1
        if actor == "restore":
            return action()
        is_merge = "/merged/" in name or (kind == "DELETE" and name.endswith("/log"))
        member = next(member for member in self.members if member.name == actor)
        if member.archiver is None:
            raise Killed
        if "kill" in faults and random.random() < (0.5 if is_merge else 0.02):
            del faults["kill"]
            self.counts["kills in a merge"] += is_merge
            if random.random() < 0.5:
                action()
            raise Killed
        if f"deny {kind}" in faults:
            raise denied(kind)
        if "outage" in faults or ("flaky" in faults and random.random() < 0.2):
            if "flaky" in faults and random.random() < 0.5:
                action()  # Only the response is lost.
            raise TransientError("simulated", "simulated", is_response=False)
        if kind == "PUT" and is_merge:
            last, first = map(int, name.rpartition("/")[2].split("-"))
            self.counts["second-level merges" if last - first >= 4 else "merges"] += 1
        self.counts["expiries"] += kind == "DELETE" and name.endswith("/bases")
        return action()

    def work(self):
        self.sleep(1)
        for _ in range(self.random.choice([0, 1, 1, 2])):
            self.write()
        for member in self.running():
            if not member.is_cut_off:
                member.step()

    def add_fault(self, round):
        random, kind = self.random, self.random.choice(self.kinds)
        member = random.choice([self.leader, *self.members])
        for _ in range(2):  # The fault finds changes that are not archived.
            self.write()
        if kind in HARMFUL:
            self.harmed_us = self.now_us
        if kind in ("lose", "alter", "rot", "truncate") and self.objects:
            names = sorted(self.objects, key=lambda name: self.objects[name][1])
            self.damage(random.choice(names[-random.choice([3, 12, 999]) :]), kind)
        elif "key" in kind or kind == "rotate":
            self.keys = [new_key(), *self.keys * (kind != "replace key")]
            (self.directory / "key").write_text("".join(self.keys))
            path = None if kind == "forget key" else self.directory / "key"
            self.restart_all(**{"archive-key-file": path})
        elif kind == "all":
            self.restart_all()
        elif kind == "stop":
            member.stop()
        elif kind == "cut off":
            member.is_cut_off = True
        else:
            kind += f" {random.choice(['GET', 'PUT', 'LIST', 'DELETE'])}" * (
                kind == "deny"
            )
            self.faults[kind] = round + random.randrange(40)

    def damage(self, name, kind):
        data, version = self.objects.pop(name)
        if kind == "truncate":
            self.objects[name] = data[: self.random.randrange(len(data) + 1) - 1], "cut"
        elif kind != "lose" and data:
            at = self.random.randrange(len(data))
            data = data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]
            self.objects[name] = data, version if kind == "rot" else "altered"

    def restart_all(self, **flags):
        is_clean = self.random.random() < 0.5
        for member in self.running():
            member.stop() if is_clean else member.kill(self.random.randrange(3))
        self.flags |= flags
        self.sleep(self.random.randrange(5))

    def recover(self, everything):
        for member in self.members:
            if everything or self.random.random() < 0.1:
                if member.is_cut_off:  # It wakes up, and believes that it still leads.
                    member.step()
                    member.is_cut_off = member.leads = False
                if member.archiver is None:
                    member.spawn()
                member.deliver()
        candidates = [member for member in self.running() if not member.is_cut_off]
        if candidates and not (self.leader in candidates and self.leader.leads):
            self.elect(self.random.choice(candidates))

    def states_of(self, revision):
        return [each for each in self.hashes if each.revision == revision]

    def check_revision(self, revision, **values):
        found, warnings = self.restore(to_revision=revision, **values)
        states = self.states_of(revision)
        assert found in (states if "from a base backup" in warnings else states[:1])

    def check_report(self, started_us):
        """What the leader reports restores, once it has had the time to notice."""
        leader = self.leader
        if leader.archiver is None or leader.is_cut_off or not leader.leads:
            return
        revision = leader.metric("restorable_revision")
        if revision and started_us > self.harmed_us + CHECK_S * 10**6:
            timeline = leader.archiver._segments.writer_state.tail.timeline
            known, faults, self.faults = len(self.hashes), self.faults, {}
            self.check_revision(revision, timeline=timeline)
            self.faults = faults
            found = self.restore(timeline=timeline)[0]
            assert found.revision >= revision
            assert found in self.hashes
            assert (
                known < len(self.hashes)
                or leader.metric("lag_seconds")
                or (found == self.hashes[-1])
            )
            self.counts["reported and restored"] += 1

    def check_any_restore(self):
        """Every other restore is right, says that it may not be, or refuses."""
        try:
            self.check_revision(self.random.choice(self.positions).revision)
        except RevstoreError as exc:
            self.on_refusal(exc)
        time_us = self.random.randint(max(START_US, self.now_us - 10**8), self.now_us)
        if self.random.random() < 0.7:  # Just before a recent election.
            starts = [entry.index for entry in self.entries if not entry.data]
            index = self.random.choice(starts[-3:]) - self.random.randrange(1, 4)
            time_us = max(self.times_us[max(index, 0)], START_US)
        try:
            found, warnings = self.restore(to_time=format_time(time_us))
        except RevstoreError as exc:
            self.on_refusal(exc)
            return
        self.counts["uncertain"] += "is uncertain" in warnings
        index = self.index_at(time_us)
        if "is uncertain" in warnings or "the archive ends" in warnings:
            assert found in self.hashes[: index + 1]
        else:
            assert found == self.hashes[index]

    def on_refusal(self, exc):
        self.counts["refused"] += 1
        is_excused = isinstance(exc, ConfigError) or "has no base backup" in f"{exc}"
        assert self.harmed_us or is_excused or "expire faster" in f"{exc}", exc

    def check_no_damage(self):
        """Neither merges nor the retention look like damage to a concurrent reader."""
        self.actor, path = "restore", self.directory / "verify"
        path.mkdir(exist_ok=True)
        archive = open_archive(URL, self.flags)
        spare_rounds, self.slow_rounds, self.racing = self.slow_rounds, 40, 0.25
        self.check_any_restore()
        for span in read_spans(archive) if self.objects else ():
            problems = list(span.problems)
            list_ranges(archive, span, problems)
            with ScratchStore(path) as store:
                problems += [v.problem for v in verify_span(archive, span, store, path)]
            assert not [p for p in problems if p and "no complete base" not in p]
            self.counts["verified"] += 1
        self.slow_rounds, self.racing = spare_rounds, 0


def run_seed(seed, directory, monkeypatch):
    for module, name, value in [
        (merging, "FAN_IN", 4),
        (merging, "MERGED_BYTES", (8 << 20, 3000)[seed % 3 == 0]),
        (catalog, "SEGMENTS_PER_HEAD", 3),
        (backlog, "BYTES_MAX", (64 << 20, 15_000)[seed % 7 < 3]),
        (backlog, "LOG_BATCH_BYTES", 1000),
        (segments, "SEGMENT_BYTES", 5000),
        (bases, "PART_BYTES", 1),
    ]:
        monkeypatch.setattr(module, name, value)
    world = FaultyWorld(seed, directory, monkeypatch)
    random = world.random
    with world.store:
        for round in range(ROUNDS):
            world.faults = {n: end for n, end in world.faults.items() if end > round}
            if round > 3 and random.random() < 0.12:
                world.add_fault(round)
            world.recover(everything=False)
            started_us = world.now_us
            world.work()
            if round % 20 == 19:
                world.check_report(started_us)
                world.check_any_restore()
            if round == 100 and not world.harmed_us:
                world.check_no_damage()
        # Once the faults end, the archive heals by itself.
        world.faults = {}
        if world.keys and not world.flags["archive-key-file"]:
            world.restart_all(**{"archive-key-file": directory / "key"})
        world.recover(everything=True)
        for _ in range(3):
            world.sleep(bases.DELAY_MAX_S)
            world.leader.step()
        assert world.leader.metric("lag_seconds") == 0
        assert world.leader.metric("restorable_revision") == world.hashes[-1].revision
        world.check_report(world.now_us)
    return world.counts


@pytest.mark.timeout(0)
@pytest.mark.long
def test_reported_revisions_restore(tmp_path_factory, long_run, caplog):
    """A reported revision restores exactly, and any other restore is right or says so."""
    chosen, total = os.environ.get("ARCHIVE_SEEDS", "").split(), Counter()
    for seed in map(int, chosen or range(200)):
        # Any change to the requests moves the rare events to other seeds.
        if not (long_run or chosen) and seed >= 10 and all(map(total.get, EXERCISED)):
            break
        print(f"seed {seed}")  # noqa: T201 - shown after a failure
        caplog.clear()
        with pytest.MonkeyPatch.context() as patch:
            total += run_seed(seed, tmp_path_factory.mktemp("world"), patch)
        total["holes"] += caplog.text.count("cannot be restored; taking")
        total["gaps"] += caplog.text.count("has a gap")
    print(total)  # noqa: T201 - shown with -s
    assert chosen or all(total[name] for name in EXERCISED), total
