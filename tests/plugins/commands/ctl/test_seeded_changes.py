"""Reverts and moves of random histories, under concurrent writers, lost answers and kills."""

import asyncio
import os
import signal
import subprocess
import sys
from collections import Counter
from random import Random

import pytest

import revstore.aio
from revstore import errors
from revstore.client import OutcomeUnknown
from revstore_commands.ctl.changes.plan import open_plan
from revstore_commands.ctl.changes.planning import State, plan_copy, plan_revert, select
from revstore_commands.ctl.changes.receipts import Receipts
from revstore_commands.ctl.changes.writing import ConflictError, Writer
from revstore_commands.ctl.queries.reading import current_revision
from revstore_commands.ctl.transfer.importer import Existing
from tests.plugins.commands.ctl.changes import run_undo
from tests.support.servers.fixtures import TXN_OPS_MAX

pytestmark = pytest.mark.slow

SPAN = select(b"a/", True)


class KilledError(Exception):
    """The command's process has ended."""


class Stage:
    """A store, and the faults that surround each transaction of the command."""

    def __init__(self, seed, other):
        self.random, self.other = Random(seed), other
        self.key_count = self.random.choice([6, 3 * TXN_OPS_MAX])
        self.rate = self.random.choice([0, 0.03, 0.15])
        self.theirs = {}
        """What the other writer has written since the preview; None is a deletion."""
        self.is_quiet = False

    async def values(self, prefix=b"a/", revision=0):
        pairs = self.other.range(prefix=prefix, revision=revision)
        return {pair.key: pair.value async for pair in pairs}

    async def write_history(self):
        await self.other.delete(prefix="")
        revisions = []
        for _ in range(8):
            count = min(self.key_count // 2, TXN_OPS_MAX)
            operations = [
                revstore.Delete(key)
                if self.random.random() < 0.3
                else revstore.Put(key, str(self.random.randrange(3)))
                for key in (
                    f"a/{n:03}"
                    for n in self.random.sample(range(self.key_count), count)
                )
            ]
            revisions.append((await self.other.txn([], operations)).revision)
        return revisions

    async def interfere(self):
        if self.is_quiet or self.random.random() >= self.rate:
            return
        key = b"a/%03d" % self.random.randrange(self.key_count)
        if self.random.random() < 0.7:
            self.theirs[key] = b"theirs %d" % self.random.getrandbits(32)
            await self.other.put(key, self.theirs[key])
        elif key not in self.theirs and (await self.other.delete(key)).deleted:
            self.theirs[key] = None

    def disturb(self, client):
        send = client.txn

        async def txn(*arguments):
            await self.interfere()
            fault = not self.is_quiet and self.random.random() < self.rate
            kind = self.random.choice(["kill", "lost"]) if fault else ""
            if not fault or self.random.random() < 0.5:
                result = await send(*arguments)
            await self.interfere()
            if kind == "kill":
                raise KilledError
            if kind == "lost":
                raise OutcomeUnknown(errors.Code.UNAVAILABLE, "the answer was lost")
            return result

        client.txn = txn

    async def attempt(self, client, fill):
        """Run the command once; return its outcome and its writer."""
        self.theirs = {}
        with open_plan(await current_revision(self.other, SPAN)) as plan:
            await fill(plan)
            receipt = await Receipts().open(self.other, [plan.revision], [SPAN])
            writer = Writer(client, plan, receipt)
            try:
                await writer.rehearse()
                await writer.write()
            except (ConflictError, KilledError) as error:
                return type(error).__name__, writer, plan
        return "done", writer, plan


async def revert(stage, client):
    revision = stage.random.choice(await stage.write_history())
    wanted = await stage.values(revision=revision)
    for number in range(4):
        stage.is_quiet = number == 3
        before = await stage.values()
        outcome, writer, plan = await stage.attempt(
            client,
            lambda plan: plan_revert(plan, client, [SPAN], State(client, revision)),
        )
        now = await stage.values()
        assert {key: now.get(key) for key in stage.theirs} == stage.theirs
        ours = [
            k for k in {*before, *now} - {*stage.theirs} if before.get(k) != now.get(k)
        ]
        assert all(now.get(key) == wanted.get(key) for key in ours)
        assert writer.is_uncertain or len(ours) <= writer.written_count
        if writer.is_atomic:
            assert writer.written_count in (0, plan.counts.total())
        assert outcome != "ConflictError" or stage.theirs
        yield outcome
        if outcome == "done":
            assert await stage.values(revision=writer.revision) == wanted
            return
    raise AssertionError("an undisturbed run did not complete the revert")


async def move(stage, client):
    await stage.write_history()
    for number in range(4):
        stage.is_quiet = number == 3
        before, moved = await stage.values(), await stage.values(b"b/")
        outcome, writer, _ = await stage.attempt(
            client,
            lambda plan: plan_copy(
                plan,
                client,
                b"a/",
                b"b/",
                is_prefix=True,
                move=True,
                existing=Existing.OVERWRITE,
            ),
        )
        now, copies = await stage.values(), await stage.values(b"b/")
        assert {key: now.get(key) for key in stage.theirs} == stage.theirs
        for key in before.keys() - stage.theirs.keys():
            copy = b"b/" + key[2:]
            places = now.get(key), copies.get(copy)
            assert places in ((before[key], moved.get(copy)), (None, before[key]))
        yield outcome
        if outcome == "done":
            assert not await stage.values(revision=writer.revision)
            return
    raise AssertionError("an undisturbed run did not complete the move")


@pytest.mark.sample("revstore-*")
@pytest.mark.parametrize("scenario", [revert, move])
def test_result_or_conflict(store, any_url, scenario, long_run):
    """The wanted state results, or a conflict is reported; nobody's write is replaced."""

    async def run():
        outcomes = Counter()
        async with revstore.aio.connect(any_url, timeout_s=60) as other:
            for seed in range(400 if long_run else 25):
                sys.stdout.write(f"seed {seed}\n")
                async with revstore.aio.connect(any_url, timeout_s=60) as client:
                    (stage := Stage(seed, other)).disturb(client)
                    outcomes.update(
                        [outcome async for outcome in scenario(stage, client)]
                    )
        return outcomes

    outcomes = asyncio.run(run())
    sys.stdout.write(f"{outcomes}\n")
    assert set(outcomes) == {"done", "ConflictError", "KilledError"}


def test_rerun_after_sigkill(own_store, revstore_url, cli):
    """A killed process has printed the undo command, and a rerun has one for both."""
    for start in range(0, 5000, TXN_OPS_MAX):
        own_store.put_many({f"a/{start + n}": "v" for n in range(TXN_OPS_MAX)})
    line = f"revert a/ --to-revision={own_store.revision} -y --keys-only"
    last = own_store.delete(prefix="a/").revision
    command = [sys.executable, "-m", "revstore", "ctl", *line.split()]
    with (
        own_store.watch(prefix="a/", start_revision=last + 1) as watcher,
        subprocess.Popen(
            [*command, f"--endpoints={revstore_url}"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        ) as process,
    ):
        watcher.next_event(timeout_s=60)
        os.kill(process.pid, signal.SIGKILL)
        assert f"revert --to-revision={last} " in process.communicate()[1]
    own_store.sync()
    code, text, _ = cli.ctl(revstore_url).run(line)
    assert (code, own_store.count(prefix="a/")) == (0, 5000)
    run_undo(cli, text)
    assert own_store.count(prefix="a/") == 0
