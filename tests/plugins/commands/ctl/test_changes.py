"""``revert``, ``copy`` and ``move``, as commands."""

import io
import itertools
import json
import shlex
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import click
import pytest

import revstore
from revstore.client import AsyncClient, OutcomeUnknown
from revstore.errors import Code
from tests.plugins.commands.ctl.changes import contents, fill, run_undo
from tests.plugins.commands.ctl.servers import ETCD_KIND, start
from tests.support.process import wait_for
from tests.support.server import start_server
from tests.support.servers.fixtures import REQUEST_BYTES_MAX, TXN_OPS_MAX

pytestmark = pytest.mark.slow


@pytest.fixture
def ctl(cli, any_url):
    """Runs ``ctl`` against each kind of server."""
    return cli.ctl(any_url)


def test_revert_and_its_undo(store, ctl, cli):
    """One revision recreates, changes and deletes; the printed command takes it back."""
    store.put_many({"/app/a": "1", "/app/b": "1", "/app/same": "1", "/other": "1"})
    wanted, revision = contents(store), store.revision
    store.delete("/app/a")
    store.put_many({"/app/b": "2", "/app/c": "2", "/other": "2"})
    before, last = contents(store), store.revision
    preview = ctl.out(f"revert /app/ --to-revision {revision} --dry-run")
    assert "create /app/a\n" in preview
    assert "change /app/b\n@@ -1 +1 @@\n-2\n+1\ndelete /app/c\n" in preview
    assert store.revision == last
    text = ctl.out(f"revert /app/ --to-revision {revision} --yes")
    assert contents(store) == {**wanted, b"/other": (b"2", 0)}
    assert store.revision == last + 1
    assert ctl.json(f"revert /app/ --to-revision {revision}")["written"] == 0
    run_undo(cli, text)
    assert contents(store) == before


@pytest.mark.parametrize(
    ("answer", "code"), [("y\n", 0), ("n\n", 1), ("\n", 1), ("", 1)]
)
def test_only_yes_writes(store, ctl, monkeypatch, answer, code):
    """Without --yes the command asks, and the end of the input is a no."""
    revision = store.put("a", "1").revision
    store.put("a", "2")
    monkeypatch.setattr(sys, "stdin", io.StringIO(answer))
    assert ctl.run(f"revert a --to-revision {revision}")[0] == code
    assert store.get("a").value == (b"2" if code else b"1")


@pytest.mark.sample("revstore-*", "etcd-3.7-put-150")
@pytest.mark.parametrize("count", [3, 3 * TXN_OPS_MAX])
@pytest.mark.parametrize("change", ["put", "delete"])
def test_change_during_the_question(store, ctl, monkeypatch, count, change):
    """A change to the last key stops the command before its first write."""
    fill(store, count)
    revision, key = store.revision, f"/app/{count - 1:04}"
    fill(store, count, "new")
    after = {}

    def confirm(*arguments, **options):
        store.put(key, "theirs") if change == "put" else store.delete(key)
        after.update(contents(store))
        return True

    monkeypatch.setattr(click, "confirm", confirm)
    code, _, errors = ctl.run(f"revert /app/ --to-revision {revision}")
    assert (code, contents(store)) == (1, after)
    assert f"conflict: '{key}' was changed after the preview; nothing was" in errors
    assert ("too large for one transaction" in errors) == (count > TXN_OPS_MAX)


@pytest.mark.parametrize(
    ("count", "atomic"), [(TXN_OPS_MAX, True), (TXN_OPS_MAX + 1, False)]
)
def test_one_transaction_exactly_if_it_fits(store, ctl, count, atomic):
    """The server's own limit decides."""
    fill(store, count)
    revision = store.revision
    last = store.delete(prefix="/app/").revision
    code, _, errors = ctl.run(f"revert /app/ --to-revision {revision} -y")
    assert (code, store.count(prefix="/app/")) == (0, count)
    assert (store.revision == last + 1, errors == "") == (atomic, atomic)


@pytest.mark.parametrize("change", ["put", "delete"])
def test_change_to_another_key_is_reported(store, ctl, monkeypatch, change):
    """It is not overwritten, so the prefix is not in the wanted state."""
    revision = store.put_many({"a": "1", "b": "1"}).revision
    store.put("a", "2")
    act = (
        partial(store.put, "b", "2") if change == "put" else partial(store.delete, "b")
    )
    monkeypatch.setattr(click, "confirm", lambda *_, **options: act())
    code, _, errors = ctl.run(f"revert '' --to-revision {revision}")
    assert (code, store.get("a").value) == (1, b"1")
    assert "after the preview; wrote 1 of 1 key" in errors


def test_every_answer_is_lost_once(store, ctl, monkeypatch):
    """The command finds its own writes, and every revision has each moved key once."""
    fill(store, 3 * TXN_OPS_MAX + 1)
    first, send, calls = store.revision, AsyncClient.txn, itertools.count()

    async def txn(*arguments):
        result = await send(*arguments)
        if next(calls) % 2 == 0:
            raise OutcomeUnknown(Code.UNAVAILABLE, "the answer was lost")
        return result

    monkeypatch.setattr(AsyncClient, "txn", txn)
    monkeypatch.setattr("revstore_commands.ctl.batches.ITEMS_MAX", 15)
    code, text, _ = ctl.run("move /app/ /new/ --prefix -y")
    assert (code, "wrote 151 keys, and deleted 151" in text) == (0, True)
    monkeypatch.undo()
    revisions = range(first, store.put("z", "").revision)
    assert {store.count(prefix="/", revision=n) for n in revisions} == {151}


def test_undo_keeps_what_others_wrote(store, ctl, cli, monkeypatch):
    """Before the first write or after the last, to the same keys or to others."""
    store.put_many({"a/1": "1", "a/2": "1", "b/x": "1"})
    monkeypatch.setattr(click, "confirm", lambda *_, **options: store.put("b/x", "2"))
    text = ctl.out("copy a/ b/ --prefix")
    store.put_many({"b/2": "later", "b/y": "later"})
    run_undo(cli, text)
    values = {pair.key: pair.value for pair in store.range(prefix="b/")}
    assert values == {b"b/2": b"later", b"b/x": b"2", b"b/y": b"later"}


@pytest.mark.parametrize("count", [1, 3 * TXN_OPS_MAX])
def test_undo_beside_a_constant_writer(store, ctl, cli, monkeypatch, count):
    """The undo keeps what is written between the transactions."""
    fill(store, count)
    send, numbers = AsyncClient.txn, itertools.count()

    async def txn(*arguments):
        store.put(f"/new/theirs{next(numbers)}", "")
        return await send(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(AsyncClient, "txn", txn)
        code, text, _ = ctl.run("copy /app/ /new/ --prefix -y")
    assert (code, "--receipt" in text) == (0, count > 1)
    run_undo(cli, text)
    assert store.count(prefix="/new/0") == 0
    assert store.count(prefix="/new/theirs") == next(numbers)
    assert "--receipt" not in ctl.run("copy /app/ /alone/ --prefix -y")[1]


def test_undo_keeps_a_key_that_was_written_again(store, ctl, cli):
    """Also with the same value."""
    store.put("a", "1")
    text = ctl.out("copy a b -y")
    store.put("b", "1")
    run_undo(cli, text)
    assert store.get("b").version == 2


def test_copy_guards_a_destination_that_is_already_equal(store, ctl, monkeypatch):
    """Otherwise it would succeed with a key missing."""
    store.put_many({"a/1": "1", "a/2": "1", "b/1": "1"})
    monkeypatch.setattr(click, "confirm", lambda *_, **options: store.delete("b/1"))
    code, _, errors = ctl.run("copy a/ b/ --prefix")
    assert (code, "'b/1' was changed" in errors) == (1, True)


@pytest.mark.parametrize("case", ["deleted after a lost answer", "written by another"])
def test_only_own_writes_count(store, ctl, monkeypatch, case):
    """Neither a resent transaction nor an equal value hides someone else's change."""
    store.put("a", "1")
    send, done = AsyncClient.txn, []

    async def txn(client, guards, success, *failure):
        if done or not any(isinstance(each, revstore.Put) for each in success):
            return await send(client, guards, success, *failure)
        done.append(store.put("b", "1") if "another" in case else None)
        result = await send(client, guards, success)
        if "another" in case:
            return result
        store.delete("b")
        raise OutcomeUnknown(Code.UNAVAILABLE, "the answer was lost")

    monkeypatch.setattr(AsyncClient, "txn", txn)
    code, _, errors = ctl.run("copy a b -y")
    assert (code, store.count("b")) == (1, "another" in case)
    assert ("nothing was written" in errors) == ("another" in case)


def test_json_dry_run_lists_every_change(store, ctl):
    """A real run lists the first hundred."""
    fill(store, 150)
    for flag, count in (("--dry-run", 150), ("-y", 100)):
        text = ctl.run(f"copy /app/ /b/ --prefix {flag} -w json")[1]
        assert len(json.loads(text)["changes"]) == count


@pytest.mark.parametrize("kind", ["memory", ETCD_KIND])
def test_checks_use_no_quota(kind, cli, tmp_path):
    """A dry run raises no alarm, and a full store can be reverted by deleting keys."""
    with (
        start(kind, tmp_path / "data", quota_backend_bytes=2_700_000) as server,
        revstore.connect(server.url) as store,
    ):
        ctl, revision = cli.ctl(server.url), store.put("z", "").revision
        fill(store, 200)
        store.put("big", "v" * 1_400_000)
        ctl.out("export big.jsonl --prefix big")
        wait_for(lambda: store.maintenance.status().db_size > 1_400_000, "a flush")
        ctl.out("copy big other --dry-run --keys-only")
        ctl.out("import big.jsonl --dry-run")
        assert not store.maintenance.alarms()
        with suppress(revstore.ApiError):
            while True:
                store.put("/app/pad", "v" * 500_000)
        assert ctl.run(f"revert /app/ --to-revision {revision} -y --keys-only")[0] == 0
        assert store.count(prefix="/app/") == 0


@pytest.mark.parametrize(
    "line",
    [
        "copy a b",
        "move a b",
        "revert a --to-revision {}",
        "import in --leases=keep --existing=overwrite",
    ],
)
def test_a_dry_run_sends_no_put(store, ctl, monkeypatch, line):
    """One in a branch that is not taken can still raise NOSPACE."""
    revision = store.put("a", "1", lease=store.lease(600)).revision
    ctl.out("export in")
    store.put("a", "2", lease=store.lease(600))
    send, sent = AsyncClient.txn, []

    async def txn(client, guards, *branches):
        sent.extend(type(each) for branch in branches for each in branch)
        return await send(client, guards, *branches)

    monkeypatch.setattr(AsyncClient, "txn", txn)
    ctl.out(f"{line.format(revision)} --dry-run")
    assert set(sent) - {revstore.Get} == {revstore.Delete}


def test_large_values(store, ctl):
    """Values that exceed a request together are split; one that does alone is refused."""
    for name in "abc":
        store.put(name, name * (REQUEST_BYTES_MAX // 2))
    wanted, revision = contents(store), store.revision
    store.delete(prefix="")
    assert ctl.run(f"revert '' --to-revision {revision} -y --keys-only")[0] == 0
    assert contents(store) == wanted
    name = "k" * 2000
    revision = store.put(name, "v" * (REQUEST_BYTES_MAX - 3000)).revision
    last = store.delete(prefix="").revision
    code, _, errors = ctl.run(f"revert '' --to-revision {revision} -y --keys-only")
    assert (code, store.revision) == (1, last)
    assert "--max-request-bytes" in errors


def test_leases(store, ctl):
    """A live lease is attached again; a version whose lease ended needs a choice."""
    live, ended = (store.lease(600).id for _ in range(2))
    store.put("live", "1", lease=live)
    revision = store.put("ended", "1", lease=ended).revision
    store.revoke(ended)
    store.put("live", "1")
    code, _, errors = ctl.run(f"revert '' --to-revision {revision} -y")
    assert (code, contents(store)) == (0, {b"live": (b"1", live)})
    assert "skipping 1 key ('ended') whose lease has ended" in errors
    errors = ctl.run(f"revert '' --to-revision {revision} -y --leases=detach")[2]
    assert contents(store) == {b"live": (b"1", live), b"ended": (b"1", 0)}
    assert "will never expire" in errors
    assert (
        ctl.json(f"revert '' --to-revision {revision} --leases=detach")["written"] == 0
    )


def test_unreadable_revisions(store, ctl):
    """The error says which revisions can be read."""
    store.put("a", "1")
    for revision in (1, store.revision + 1):
        assert "can be read" in ctl.error(f"revert a --to-revision {revision} -y")
    assert "--to-revision" in ctl.error("revert a", 2)


@pytest.mark.parametrize("name", [b"-a b", b"\xff\x1b[0m'", rb"\x41$(id)"])
def test_awkward_names_survive_the_undo(store, ctl, cli, name):
    """The undo command names exactly the keys that were written."""
    store.put_many({b"a": b"1", b"ab": b"2", name + b"b": b"3"})
    before, escaped = contents(store), "".join(f"\\x{byte:02x}" for byte in name)
    text = ctl.out(f"move a {shlex.quote(escaped)} -y")
    assert "\x1b" not in text
    assert set(contents(store)) == {name, b"ab", name + b"b"}
    store.put("ab", "later")
    run_undo(cli, text)
    assert contents(store) == {**before, b"ab": (b"later", 0)}


@pytest.mark.parametrize("verb", ["copy", "move"])
def test_existing_destinations(store, ctl, verb):
    """A destination with another value fails, is skipped or is overwritten."""
    lease = store.lease(600).id
    store.put_many({"a/1": "x", "a/2": "x", "b/1": "y", "b/2": "x", "b/9": "y"})
    store.put("a/3", "x", lease=lease)
    before = contents(store)
    assert "'b/1' already exists" in ctl.error(f"{verb} a/ b/ --prefix -y")
    assert contents(store) == before
    assert ctl.run(f"{verb} a/ b/ --prefix -y --existing=skip")[0] == 0
    assert (store.get("a/1").value, store.get("b/1").value) == (b"x", b"y")
    assert store.count(prefix="a/") == (1 if verb == "move" else 3)
    ctl.out(f"{verb} a/ b/ --prefix -y --existing=overwrite")
    copies = {b"b/1": (b"x", 0), b"b/3": (b"x", lease)}
    kept = {k: v for k, v in before.items() if verb == "copy" or k[:1] == b"b"}
    assert contents(store) == kept | copies


def test_sources_and_destinations_that_cannot_work(store, ctl):
    """Nothing is written for a missing key, an empty key or a copy into the source."""
    store.put_many({"a/": "0", "a/b/1": "1"})
    before = contents(store)
    assert "add --prefix" in ctl.error("move a/b/ c/ -y")
    assert "empty key" in ctl.error("move a/ '' --prefix -y", 2)
    for names in ("a/ a/c/ --prefix", "a a2 --prefix", "a/ a/", "'' b --prefix"):
        assert "is in the source" in ctl.error(f"move {names} -y", 2)
    assert contents(store) == before
    ctl.out("move a/b/ a/ --prefix -y")
    assert set(contents(store)) == {b"a/", b"a/1"}


def test_missing_permission_writes_nothing(cli, tmp_path):
    """A key that the user may not write is found before the first transaction."""
    with start_server("memory", tmp_path / "data", bcrypt_cost=4) as server:
        with revstore.connect(server.url) as store:
            fill(store, 300)
            revision = store.revision
            store.put("/lease/a", "", lease=(lease := store.lease(600).id))
            leased = store.put("/app/0298", "old", lease=lease).revision
            store.delete(prefix="/app/")
        root = cli.ctl(server.url)
        for line in (
            *("user add root:r", "user grant-role root root", "user add ann:secret"),
            *("role add app", "role grant-permission app read /app/ --prefix"),
            "role grant-permission app write /app/ /app/0299",
            "role grant-permission app readwrite /exact",
            *("user grant-role ann app", "auth enable"),
        ):
            assert root.run(line)[0] == 0
        line = f"revert --to-revision {revision} -y --user ann:secret"
        code, _, errors = root.run(f"{line} /app/")
        assert (code, "permission denied" in errors) == (1, True)
        with_lease = f"revert --to-revision {leased} --user ann:secret /app/00 /app/01"
        assert root.run(f"{with_lease} /app/0297 --dry-run")[0] == 0
        errors = root.run(f"{with_lease} /app/0298 -y")[2]
        assert "permission denied" in errors
        assert "nothing was written" in errors
        Path("in").write_text(f"key,value\n/app/0,v\n/exact,{'v-' * 790_000}\n")
        assert "too large for the server" in root.error("import in --user ann:secret")
        code, text, _ = root.run(f"{line} /app/000")
        assert "10 to create" in text
        assert "--user=ann " in text
        assert "secret" not in text
