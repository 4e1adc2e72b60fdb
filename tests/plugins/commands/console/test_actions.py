"""The API's actions and its search in values, against revstore and etcd."""

from __future__ import annotations

import asyncio
import gzip
import json
import shlex
from contextlib import asynccontextmanager
from random import Random

import pytest

from revstore.cli.main import main
from revstore_commands.console import tracking, value_search
from revstore_library.client.aio import connect
from tests.plugins.commands.console.api import WriteGate
from tests.support.console import open_api
from tests.support.stores.kubernetes_values import PASSWORD, leaks, secret_forms

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def quick_reports(monkeypatch):
    monkeypatch.setattr(tracking, "INTERVAL_S", 0.01)


@asynccontextmanager
async def opened(target):
    """Yield a console that may write, and another client of its server."""
    async with (
        open_api(target[0], allow_writes=True) as api,
        connect(target[0], timeout_s=60) as store,
    ):
        yield api, store


def revert(name, revision, **more):
    return {
        "kind": "revert",
        "names": [name],
        "is_prefix": name.endswith("/"),
        "to_revision": str(revision),
        **more,
    }


def copy(source, destination, **more):
    names = {"source": source, "destination": destination}
    return {"kind": "copy", "is_prefix": source.endswith("/"), **names, **more}


def confirmation(action, plan):
    return {"action": action, "revision": plan["revision"], "digest": plan["digest"]}


async def perform(api, action, plan=None):
    plan = plan or await api.call("preview", action=action)
    return await api.call("apply", **confirmation(action, plan))


async def contents(store, prefix):
    return {pair.key: pair.value async for pair in store.range(prefix=prefix)}


async def fill(store, prefix, count):
    for start in range(0, count, 100):
        await store.put_many(
            {f"{prefix}{n:03}": "v" for n in range(start, start + 100)}
        )


async def test_each_action_and_its_undo(target):
    """A preview writes nothing, an action does what it showed, and its undo reverses it."""
    async with opened(target) as (api, store):
        old = (await store.put_many({"/u/a/x": "old", b"/u/a/\xff": "gone"})).revision
        await store.put_many({"/u/a/x": "new", "/u/a/y": "y"})
        await store.delete(b"/u/a/\xff")
        before = await contents(store, "/u/")
        copies = {b"/u/b/x": b"new", b"/u/b/y": b"y"}
        for action, counts, after in [
            (
                revert("/u/a/", old),
                {"added": 1, "changed": 1, "removed": 1},
                {b"/u/a/x": b"old", b"/u/a/\xff": b"gone"},
            ),
            (revert(r"/u/a/\xff", old), {"added": 1}, before | {b"/u/a/\xff": b"gone"}),
            (copy("/u/a/", "/u/b/"), {"added": 2}, before | copies),
            (copy("/u/a/", "/u/b/", move=True), {"added": 2, "removed": 2}, copies),
            (
                copy("/u/a/x", "/u/a/y", move=True, existing="overwrite"),
                {"changed": 1, "removed": 1},
                {b"/u/a/y": b"new"},
            ),
            ({"kind": "delete", "prefix": "/u/a/"}, {"removed": 2}, {}),
        ]:
            plan = await api.call("preview", action=action)
            assert (plan["counts"], plan["is_atomic"]) == (counts, True)
            assert await contents(store, "/u/") == before
            outcome = await perform(api, action, plan)
            assert (outcome["failure"], outcome["written"]) == (
                None,
                sum(counts.values()),
            )
            assert await contents(store, "/u/") == after
            await perform(api, outcome["undo"])
            assert await contents(store, "/u/") == before
        assert (
            await api.error("preview", 200, action=copy("/u/a/x", "/u/a/y")) == "exists"
        )
        assert (
            await api.error("preview", 200, action=copy("/u/no", "/u/b")) == "invalid"
        )
        assert await api.call("interrupted") == {"outcomes": []}


async def test_changes_after_the_preview(target):
    """After a write, a lease's end or a compaction, a confirmation writes nothing."""
    async with opened(target) as (api, store):
        lease = await store.lease(600)
        await store.put("/c/leased", "old", lease=lease)
        old = (await store.put("/c/key", "old")).revision
        await store.delete("/c/leased")
        await store.put("/c/key", "new")
        action = revert("/c/", old, leases="detach")

        async def compact():
            await store.compact((await store.put("/elsewhere", "")).revision)

        for interfere, reason in [
            (lambda: store.put("/c/key", "theirs"), "'/c/key' was changed"),
            (lambda: store.revoke(lease), "a lease has ended"),
            (compact, "compacted after the preview"),
        ]:
            plan = await api.call("preview", action=action)
            await interfere()
            outcome = await perform(api, action, plan)
            assert outcome["failure"]["kind"] == "conflict"
            assert reason in outcome["failure"]["message"]
            assert (outcome["written"], outcome["is_uncertain"]) == (0, False)
            assert await contents(store, "/c/") == {b"/c/key": b"theirs"}


@pytest.mark.sample(every=4)
@pytest.mark.parametrize("ending", ["conflict", "stopped", "closed"])
async def test_large_action_that_ends_early(target, monkeypatch, capsys, ending):
    """The count that is reported is the count that was written, and the undo works."""
    async with opened(target) as (api, store):
        prefix, gate = f"/{ending}/", WriteGate(monkeypatch)
        await fill(store, prefix, 300)
        action = {"kind": "delete", "prefix": prefix}
        plan = await api.call("preview", action=action)
        assert (len(plan["changes"]), plan["is_atomic"]) == (20, False)
        async with api.post("apply", confirmation(action, plan)) as response:
            while not (report := json.loads(await response.content.readline()))[
                "written"
            ]:
                pass
            assert report["progress"] == {
                "phase": "writing keys",
                "rows": 128,
                "total": 300,
            }
            assert (await perform(api, action, plan))["error"]["kind"] == "busy"
            if ending == "conflict":
                await store.put(f"{prefix}299", "v")
            elif ending == "stopped":
                await api.call("stop", digest=plan["digest"])
            if ending != "closed":
                gate.is_open = True
                outcome = json.loads((await response.text()).splitlines()[-1])
                assert outcome["failure"]["kind"] == ending
        if ending == "closed":
            while not (outcomes := (await api.call("interrupted"))["outcomes"]):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            [outcome], gate.is_open = outcomes, True
            assert "after 128 of 300 keys" in capsys.readouterr().err
        assert 0 < outcome["written"] == 300 - await store.count(prefix=prefix) < 300
        await perform(api, outcome["undo"])
        assert await store.count(prefix=prefix) == 300


async def test_advised_command(target):
    """The command in an outcome takes back all runs, in the console's own store."""
    async with opened(target) as (api, store):
        await store.put_many({"/advice/a": "1", "/advice/b": "2"})
        action = {"kind": "delete", "prefix": "/advice/"}
        plan = await api.call("preview", action=action)
        await store.put("/advice/late", "3")
        before = await contents(store, "/advice/")
        assert (await perform(api, action, plan))["failure"]["kind"] == "conflict"
        command = (await perform(api, action))["command"]
        assert f"--endpoints={target[0]}" in command
        arguments = [*shlex.split(command)[1:], "--yes", "--command-timeout=60s"]
        assert await asyncio.to_thread(main, arguments) == 0
        assert await contents(store, "/advice/") == before


async def test_search_resumes_anywhere(target, monkeypatch):
    """With any limits, the requests add up to each matching key exactly once."""
    async with opened(target) as (api, store):
        random = Random(1)
        words = [b"hay", b"\xff", b"\n", b"NeEdLe", "\u00e9".encode() * 40]
        pairs = {
            b"/s/%02d" % n + b"\xff" * (n % 2): b"".join(random.choices(words, k=3))
            for n in range(30)
        }
        revision = (await store.put_many(pairs)).revision
        await store.put_many({"/s/later": "needle", "/t": "needle"})
        wanted = [
            key[:5].decode() for key, value in pairs.items() if b"NeEdLe" in value
        ]
        query = {"prefix": "/s/", "text": "nEEdle", "revision": str(revision)}
        for limits, reports_max in [({"MATCHES_MAX": 3}, 99), ({"RUN_TIME_S": -1}, 1)]:
            for name, value in (limits | {"REPORT_TIME_S": -1}).items():
                monkeypatch.setattr(value_search, name, value)
            found, scanned, start = [], 0, ""
            while start is not None:
                reports = await api.stream("search-values", start=start, **query)
                matches = [match for report in reports for match in report["matches"]]
                assert len(matches) <= 3
                assert len(reports) <= reports_max
                found += matches
                scanned += sum(report["scanned"] for report in reports)
                start = reports[-1]["next"]
            assert ([match["key"][:5] for match in found], scanned) == (wanted, 30)
            assert {match["match"] for match in found} == {"NeEdLe"}
            assert r"\xa9" not in str(found)


async def test_search_in_rendered_values(target):
    """A search finds compressed text and stored JSON, and names the rendered line."""
    async with opened(target) as (api, store):
        document = b'{"a":1,"name":"needle and needle"}'
        await store.put_many({"/r/gzip": gzip.compress(document), "/r/json": document})
        report, *_ = await api.stream("search-values", prefix="/r/g", text="needle")
        assert report["matches"] == [
            {
                "key": "/r/gzip",
                "line": 3,
                "count": 2,
                "before": '"name": "',
                "match": "needle",
                "after": ' and needle"',
            }
        ]
        for text in ('"A":1', '"name": "needle'):
            report, *_ = await api.stream("search-values", prefix="/r/j", text=text)
            assert [match["key"] for match in report["matches"]] == ["/r/json"]


@pytest.mark.sample("revstore")
async def test_secrets_stay_hidden(target):
    """No form of a Secret is in a value, diff, preview or search, until it is asked for."""
    prefix = "/registry/secrets/"
    forms = secret_forms(PASSWORD) | {"by key": b'{"data":{"a":"%s"}}' % PASSWORD}
    async with opened(target) as (api, store):
        revision = (
            await store.put_many({prefix + n: v for n, v in forms.items()})
        ).revision
        for form in forms:
            key = prefix + form
            for route, query in [
                ("key", {"key": key}),
                ("change", {"key": key, "old": 0, "new": revision}),
                ("preview", {"action": copy(key, "/public")}),
                ("preview", {"action": revert(key, revision - 1)}),
            ]:
                hidden = await api.call(route, reveal=False, **query)
                assert "error" not in hidden
                assert not leaks(str(hidden)), (form, route)
                assert route != "key" or hidden["pair"]["value"] is None
                if form == "protobuf":
                    assert leaks(str(await api.call(route, reveal=True, **query)))
        for text, is_found in [
            ("hunter2", False),
            ("aHVudGVy", False),
            ("secret", True),
        ]:
            reports = await api.stream("search-values", prefix=prefix, text=text)
            assert any(report["matches"] for report in reports) == is_found
            assert sum(report["scanned"] for report in reports) == len(forms)
            broken = sum(form.startswith("broken") for form in forms)
            partial = sum(report["partial"] for report in reports)
            assert partial == (0 if is_found else broken)  # Their notice says "secret".
            assert not leaks(str(reports))
