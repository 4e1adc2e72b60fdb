"""``du``, ``history`` and ``diff`` against real servers and their files."""

import json
import sys
from contextlib import aclosing
from random import Random

import pytest

import revstore
from revstore import aio, errors
from revstore_commands.ctl.commands.history import _ending
from revstore_commands.ctl.queries import events, reading, usage
from revstore_commands.ctl.queries.diff import diff_prefix
from revstore_commands.ctl.queries.history import KeyHistory, key_history
from revstore_commands.ctl.queries.stored_usage import measure_stored_usage
from revstore_commands.ctl.queries.usage import measure_usage
from revstore_library.store.arguments import ALL
from tests.support.stores.released_data import DATA, unpack

pytestmark = pytest.mark.slow

KEYS = [b"/a/1", b"/a/2", b"/a/\xff\x00", b"/b/1", b"c"]


def write_history(store, seed):
    """Make random changes and compact some; return them and the oldest revision.

    A change is (revision, key, value), with None for a deletion.
    """
    random, changes, live = Random(seed), [], set()
    for _ in range(40):
        key = random.choice(KEYS)
        if key in live and random.random() < 0.3:
            changes.append((store.delete(key).revision, key, None))
            live.remove(key)
        else:
            value = random.choice([b"", b"one", b"\xfe" * 70])
            changes.append((store.put(key, value).revision, key, value))
            live.add(key)
    oldest = next(revision for revision, _, value in changes[12:] if value is not None)
    store.compact(oldest, physical=True)
    return changes, oldest


def state_at(changes, revision):
    newest = {change[1]: change for change in changes if change[0] <= revision}
    return {key: change for key, change in newest.items() if change[2] is not None}


def kept_changes(changes, oldest):
    later = (change for change in changes if change[0] > oldest)
    return [*state_at(changes, oldest).values(), *later]


def expected_totals(changes, oldest, prefix):
    def size(change):
        return len(change[1]) + len(change[2] or b"")

    kept = [c for c in kept_changes(changes, oldest) if c[1].startswith(prefix)]
    live = [c for c in state_at(changes, changes[-1][0]).values() if c in kept]
    old = [change for change in kept if change not in live]
    return len(live), sum(map(size, live)), len(old), sum(map(size, old))


def totals(node):
    return node.keys, node.live_bytes, node.history_versions, node.history_bytes


async def test_answers_match_a_model_of_the_history(store, any_url, tmp_path):
    """Usage, versions and differences are exact on each server, and in its backup."""
    changes, oldest = write_history(store, seed=1)
    current = changes[-1][0]
    store.backup(tmp_path / "backup.db")
    async with aio.connect(any_url, timeout_s=60) as client:
        for prefix in (b"", b"/b/", b"none"):
            found = await measure_usage(client, prefix)
            assert totals(found.root) == expected_totals(changes, oldest, prefix)
            assert (found.oldest_revision, found.revision) == (oldest, current)
            assert measure_stored_usage(tmp_path / "backup.db", prefix) == found
        for key, limit in zip(KEYS, (0, 0, 0, 2, 5), strict=True):
            kept = [c for c in reversed(kept_changes(changes, oldest)) if c[1] == key]
            history = await key_history(client, key, limit=limit)
            assert [
                (pair.mod_revision, key, pair.value if pair.version else None)
                for pair in history.versions
            ] == kept[: limit or None]
            assert history.more == (0 < limit < len(kept))
        for first in range(oldest, current, 4):
            old, new = (
                {key: change[2] for key, change in state_at(changes, revision).items()}
                for revision in (first, current)
            )
            assert [
                (d.key, d.old and d.old.value, d.new and d.new.value)
                async for d in diff_prefix(client, b"", first, current)
            ] == [(k, old.get(k), new.get(k)) for k in KEYS if old.get(k) != new.get(k)]


def test_progress_requests_skip_no_event(store):
    """etcd 3.4.23 reports progress early, and 3.7 never beside a compacted watch."""
    revisions = [store.put("k", "v").revision for _ in range(5)]
    last = store.put("other", "v").revision
    with store.watch("k", start_revision=revisions[0]) as watcher:
        assert [event.revision for event in store.history("k")] == revisions
        seen = []
        while watcher.revision < last:
            watcher.request_progress()
            if batch := watcher.next_batch(0.05):
                seen += (event.revision for event in batch.events)
    assert seen == revisions


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_a_stopped_directory_is_measured_and_left_unchanged(backend, cli, tmp_path):
    """The totals equal the model's; a directory that is in use is refused."""
    path = tmp_path / "data"
    with revstore.open(path, backend=backend) as store:
        changes, oldest = write_history(store, seed=2)
        assert "stop it first" in cli.error(f"ctl du --data-dir {path}")
    before = {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}
    tree = cli.json(f"ctl du /a/ --data-dir {path}")["tree"]
    names = ("keys", "live_bytes", "history_versions", "history_bytes")
    assert tuple(map(tree.get, names)) == expected_totals(changes, oldest, b"/a/")
    assert before == {
        file: file.read_bytes() for file in path.rglob("*") if file.is_file()
    }
    assert "not a revstore data directory" in cli.error(f"ctl du --file {tmp_path}")


@pytest.mark.parametrize(
    "release", sorted(p.parent.name for p in DATA.glob("*/*.json"))
)
def test_the_files_of_every_release_are_measured(release, tmp_path):
    """Each data format gives the same result as a backup of the upgraded store."""
    path = unpack(DATA / release / "embedded-lmdb-closed.tar.gz", tmp_path)
    found = measure_stored_usage(path)
    with revstore.open(path) as store:
        store.backup(tmp_path / "backup.db")
        assert found.root.keys == store.count() > 0
    assert found == measure_stored_usage(tmp_path / "backup.db")


@pytest.mark.parametrize("compactions", [1, usage.ATTEMPTS_MAX])
async def test_du_survives_compactions(own_store, revstore_url, compactions):
    """It starts over, and in the end counts the live keys and says so."""
    own_store.compact(own_store.put("k", "1").revision)
    own_store.put("k", "2")
    remaining = [None] * compactions

    def compact(phase, rows):
        if remaining and phase == "reading keys":
            remaining.pop()
            own_store.compact(own_store.put("k", "3").revision)
            own_store.put("k", "4")

    async with aio.connect(revstore_url, timeout_s=60) as client:
        found = await measure_usage(client, progress=compact)
    assert found.revision == own_store.revision
    if compactions == 1:
        assert (totals(found.root), found.notes) == ((1, 2, 1, 2), [])
    else:
        assert totals(found.root) == (1, 2, 0, 0)
        assert "compactions kept interrupting" in found.notes[0]


async def test_only_etcd_has_its_history_cut(store, any_url, revstore_url, monkeypatch):
    """A long history is read in full from revstore, and with a note from etcd."""
    monkeypatch.setattr(usage, "ETCD_REVISIONS_MAX", 2)
    for _ in range(5):
        store.put("k", "v")
    async with aio.connect(any_url, timeout_s=60) as client:
        found = await measure_usage(client)
    expected = (4, 0) if any_url == revstore_url else (2, 1)
    assert (found.root.history_versions, len(found.notes)) == expected


async def test_broken_streams_resume_exactly(own_store, revstore_url, monkeypatch):
    """Streams that break, even within a revision, lose and repeat nothing."""
    keys = [b"%d" % number * 1_500_000 for number in range(3)]
    for key in keys:
        own_store.put(key, b"")
    revision = own_store.delete(prefix="").revision

    def breaking(read):
        async def read_one(*arguments):
            async with aclosing(read(*arguments)) as blocks:
                is_first = True
                async for block in blocks:
                    if not is_first and len(breaks) < 2:
                        breaks.append(block)
                        raise errors.STOPPED.fresh()
                    is_first = False
                    yield block

        return read_one

    monkeypatch.setattr(reading, "_stream", breaking(reading._stream))
    monkeypatch.setattr(events, "_watch", breaking(events._watch))
    async with aio.connect(revstore_url, timeout_s=60) as client:
        breaks = []
        pairs = reading.read_pairs(client, ALL, revision - 1)
        assert [pair.key async for block in pairs for pair in block] == keys
        assert breaks
        breaks = []
        changes = events.read_events(client, ALL, revision, revision)
        assert [event.kv.key async for block in changes for event in block] == keys
        assert breaks


def test_a_user_sees_only_permitted_keys(store, any_url, cli, tmp_path):
    """``du`` counts the readable ranges and warns; ``import`` checks before writing."""
    for key in ("/a/1", "/a/1", "/b/1", "/b/2", "/c/1"):
        store.put(key, "v")
    ctl = cli.ctl(any_url)
    for line in (
        *("user add root:r", "user grant-role root root", "user add amy:a"),
        *("role add app", "user grant-role amy app"),
        "role grant-permission app readwrite /a/ --prefix",
        "role grant-permission app read /a/1 /a/5",
        "role grant-permission app read /b/2",
        "role grant-permission app write /c/ --prefix",
        "auth enable",
    ):
        ctl.out(line)
    try:
        found = ctl.json("du --user amy:a")
        assert [node["key"] for node in found["largest"]] == ["/a/1", "/b/2"]
        assert found["notes"] == ["only keys that this user may read are counted"]
        assert "permission denied" in ctl.error("du /c/ --user amy:a")
        assert len(ctl.json("history /a/1 --user amy:a")["versions"]) == 2
        lines = (json.dumps({"key": key, "value": ""}) for key in ("/a/new", "/b/2"))
        (tmp_path / "in").write_text("\n".join(lines))
        assert "line 2: key '/b/2' needs" in ctl.error("import in --user amy:a")
        (tmp_path / "in").write_text("key,value\n/c/1,never read")
        assert ctl.json("import in --user amy:a --existing=overwrite")["written"] == 1
    finally:
        ctl.out("auth disable --user root:r")
        for line in ("user delete amy", "user delete root", "role delete app"):
            ctl.out(line)
    assert store.get("/a/new") is None


def test_the_text_output_names_the_culprit(own_store, revstore_url, cli):
    """A small key in a loop is listed though it is deep, and its history is explained."""
    ctl, key = cli.ctl(revstore_url), "/jobs/a/b/lock"
    own_store.put_many({f"user:{number}": "x" * 999 for number in range(12)})
    revisions = [own_store.put(key, f'{{"n":{n}}}').revision for n in range(6)]
    own_store.compact(revisions[2])
    rewritten = ctl.run("du --top 1")[1].partition("MOST REWRITTEN KEYS\n")[2]
    assert rewritten.split("\n")[0].split()[-2:] == ["3", key]
    assert "--separator ':'" in ctl.run("du")[2]
    assert "including 2 earlier versions" in ctl.out(f"history {key}")
    newest = ctl.out(f"history {key} --limit 1 --diff")
    assert '-  "n": 4\n+  "n": 5\n' in newest
    assert f"use --rev {revisions[4]}" in newest
    assert "0 added, 0 removed, 1 changed" in ctl.out(f"diff / --from {revisions[2]}")
    assert ctl.json(f"diff / --from {revisions[2]}")["old"]["value"] == '{"n":2}'
    readable = f"revisions {revisions[2]} to {revisions[5]} can be read"
    assert readable in ctl.error("diff / --from 1")


def test_an_empty_history_says_where_to_look(own_store, revstore_url, cli):
    """A key that is newer than --rev is not called unwritten, and a prefix gets a hint."""
    found = KeyHistory(b"k", revision=7, oldest_revision=1, versions=[], more=False)
    assert _ending(found, []) == "the key has no versions up to revision 7"
    own_store.put("/a/1", "v")
    assert "diff PREFIX" in cli.ctl(revstore_url).out("history /a/")


def test_no_command_sends_control_characters_to_a_terminal(
    own_store, revstore_url, cli, monkeypatch
):
    """Keys, values and names are escaped on a terminal; piped simple output is exact."""
    ctl, text = cli.ctl(revstore_url), "[red]\x1b]0;x\x07\x9b\u202e\r"
    lease = own_store.lease(600)
    revision = own_store.put(text, text, lease=lease).revision
    own_store.auth.add_user(text, None)
    own_store.auth.add_role(text)
    own_store.auth.grant_permission(text, "read", text)
    assert ctl.out("get '' --prefix -w simple") == f"{text}\n{text}\n"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "200")
    shown = r"[red]\x1b]0;x\x07\xc2\x9b\xe2\x80\xae\x0d"
    for line in (
        *("get '' --prefix", "get '' --prefix -w table", "get '' --prefix -w simple"),
        f"watch '' --prefix --rev {revision} --events 1",
        f"lease timetolive {lease.id:x} --keys",
        *("user list", "role list", f"role get '{text}'", "du"),
        *(f"history '{shown}'", f"history '{shown}' --diff"),
        f"diff '' --from {revision - 1}",
    ):
        out = ctl.out(line)
        assert shown in out, line
        assert not {*"\x07\x9b\u202e\r"} & {*out}, line
    own_store.auth.delete_user(text)
    own_store.auth.delete_role(text)
