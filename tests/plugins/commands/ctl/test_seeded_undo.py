"""Folder actions that are interrupted, resumed and undone at random, beside a writer."""

import asyncio
import re
import sys
from collections import Counter
from contextlib import AsyncExitStack, suppress
from random import Random

import pytest

from revstore import errors
from revstore.client import AsyncClient, OutcomeUnknown
from revstore.errors import RevstoreError
from tests.support.console import open_api

pytestmark = pytest.mark.slow

KEY_COUNT = 14
RUNS_MAX = 5


class Stage:
    """A store, another writer, and the faults around each transaction of an action."""

    def __init__(self, store, monkeypatch):
        self.store = store
        self.seen = Counter()
        self.rate = 0
        self.interrupt = None
        send = AsyncClient.txn

        async def txn(client, guards, success=(), *failure):
            if not (guards and success) or not self.rate:
                return await send(client, guards, success, *failure)
            self.interfere()
            is_faulty = self.random.random() < self.rate
            if not is_faulty or self.random.random() < 0.6:
                result = await send(client, guards, success, *failure)
                if is_faulty and self.random.random() < 0.4:
                    await self.interrupt(is_gentle=True)
                    return result
            if not is_faulty:
                return result
            if self.random.random() < 0.3:
                raise OutcomeUnknown(errors.Code.UNAVAILABLE, "the response was lost")
            await self.interrupt(is_gentle=False)

        monkeypatch.setattr(AsyncClient, "txn", txn)
        monkeypatch.setattr("revstore_commands.ctl.batches.ITEMS_MAX", 3)
        monkeypatch.setattr("revstore_commands.ctl.changes.writing.ATOMIC_STEPS_MAX", 4)

    def reset(self, seed):
        """Write a random history under new folders; return a revision within it."""
        self.random, self.rate = Random(seed), 0
        self.source, self.destination = self.random.sample(
            [f"{seed}/a/", f"{seed}/b/"], 2
        )
        self.root = f"{seed}/"
        self.lease = self.store.lease(600).id
        self.expected = {}
        """The keys as they would be without the action: the other writer's work."""
        count = self.random.choice([3, KEY_COUNT])
        self.put_some(self.source, count)
        earlier = self.store.revision
        self.put_some(self.source, count)
        self.put_some(self.destination, 2)
        return earlier

    def put_some(self, folder, count):
        pairs = {
            f"{folder}{number:02}": str(self.random.randrange(3))
            for number in self.random.sample(range(KEY_COUNT + 4), count)
        }
        self.store.put_many(pairs)
        self.expected |= {key: (value, 0) for key, value in pairs.items()}

    def interfere(self):
        if self.random.random() >= self.rate:
            return
        folder = self.random.choice([self.source, self.destination, "elsewhere/"])
        key = f"{folder}{self.random.randrange(KEY_COUNT + 4):02}"
        if self.random.random() < 0.7:
            value = f"theirs {self.random.getrandbits(32)}"
            lease = self.random.choice([0, self.lease])
            self.store.put(key, value, lease=lease)
            self.expected[key] = value, lease
        elif self.store.delete(key).deleted:
            self.expected.pop(key, None)

    async def repeat(self, run, must_finish):
        """Run an action until it is complete, or until its user gives up."""
        for number in range(1, RUNS_MAX + 1):
            self.rate = 0 if number == RUNS_MAX else self.random.choice([0.1, 0.3])
            is_done = await run()
            self.rate = 0.7
            self.interfere()
            self.rate = 0
            if is_done:
                self.seen["resumed" if number > 1 else "at once"] += 1
                return
            if not must_finish and self.random.random() < 0.3:
                self.seen["abandoned"] += 1
                return
        raise AssertionError("an undisturbed run did not complete the action")

    def check(self):
        pairs = self.store.range(prefix=self.root)
        found = {p.key.decode(): (p.value.decode(), p.lease) for p in pairs}
        assert found == {
            k: v for k, v in self.expected.items() if k.startswith(self.root)
        }


class Commands:
    """Drives ``ctl``. Any undo command that any run has printed must take back all."""

    def __init__(self, stage, cli, url):
        self.stage, self.cli, self.ctl = stage, cli, cli.ctl(url)

    async def interrupt(self, is_gentle):
        if not is_gentle:
            raise RevstoreError("the process has ended")

    async def perform_and_undo(self, earlier):
        stage, undos = self.stage, []
        folders = f"{stage.source} {stage.destination} --prefix --existing=overwrite"
        line = stage.random.choice(
            [
                f"copy {folders}",
                f"move {folders}",
                f"revert {stage.root} --to-revision={earlier}",
            ]
        )

        async def run():
            code, out, err = await asyncio.to_thread(self.ctl.run, f"{line} -y")
            undos.extend(
                re.findall(r"to undo it.*: revstore ctl revert (.*)", err + out)
            )
            return code == 0

        await stage.repeat(run, must_finish=False)
        if undos:
            command = (
                f"ctl revert -y --command-timeout=60s {stage.random.choice(undos)}"
            )

            async def undo():
                return (await asyncio.to_thread(self.cli.run, command))[0] == 0

            await stage.repeat(undo, must_finish=True)


class Pages:
    """Drives the console's server: pages stop or close, and the console restarts."""

    def __init__(self, stage, stack, url):
        self.stage, self.stack, self.url = stage, stack, url
        self.api = None

    async def interrupt(self, is_gentle):
        if is_gentle:
            await self.api.call("stop", digest=self.digest)
        else:
            self.request.cancel()
            await asyncio.Event().wait()  # Until the server notices.

    async def apply(self, action):
        """Return True if the action is complete, and the undo that is offered."""
        if self.api is None or self.stage.random.random() < 0.15:
            await self.stack.aclose()
            console = open_api(self.url, allow_writes=True)
            self.api = await self.stack.enter_async_context(console)
        rate, self.stage.rate = self.stage.rate, 0
        plan = await self.api.call("preview", action=action)
        if "error" in plan:
            assert "has no keys" in plan["error"]["message"]
            return True, None
        self.stage.rate, self.digest = rate, plan["digest"]
        query = {"action": action, "revision": plan["revision"], "digest": self.digest}
        self.request = asyncio.create_task(self.api.call("apply", **query))
        with suppress(asyncio.CancelledError):
            outcome = await self.request
            return outcome["failure"] is None, outcome["undo"]
        return False, await self.wait_for_banner(action)

    async def wait_for_banner(self, action):
        """Return the banner's undo. An action has no banner while it runs."""
        while True:
            for outcome in (await self.api.call("interrupted"))["outcomes"]:
                if action.items() <= outcome["action"].items():
                    return outcome["undo"]
            await asyncio.sleep(0.005)

    async def perform_and_undo(self, earlier):
        stage, undos = self.stage, []
        copy = {"kind": "copy", "is_prefix": True, "existing": "overwrite"}
        copy |= {"source": stage.source, "destination": stage.destination}
        revert = {"kind": "revert", "names": [stage.root], "is_prefix": True}
        action = stage.random.choice(
            [
                {"kind": "delete", "prefix": stage.source},
                copy,
                copy | {"move": True},
                revert | {"to_revision": str(earlier)},
            ]
        )

        async def run():
            is_done, undo = await self.apply(action)
            undos.extend(filter(None, [undo]))
            return is_done

        await stage.repeat(run, must_finish=False)
        if undos:
            assert undos == undos[:1] * len(undos)

            async def undo():
                return (await self.apply(undos[0]))[0]

            await stage.repeat(undo, must_finish=True)


@pytest.mark.sample("revstore-ctl")
@pytest.mark.parametrize("tool", ["ctl", "console"])
async def test_undo_leaves_only_the_other_writer(
    store, any_url, cli, monkeypatch, tool, long_run
):
    """After the undo, the keys are as if the action had never run."""
    stage = Stage(store, monkeypatch)
    async with AsyncExitStack() as stack:
        if tool == "ctl":
            driver = Commands(stage, cli, any_url)
        else:
            driver = Pages(stage, stack, any_url)
        stage.interrupt = driver.interrupt
        for seed in range(300 if long_run else 40):
            try:
                await driver.perform_and_undo(stage.reset(seed))
                stage.check()
            except BaseException:
                sys.stderr.write(f"failed with seed {seed}\n")
                raise
    assert set(stage.seen) == {"at once", "resumed", "abandoned"}
