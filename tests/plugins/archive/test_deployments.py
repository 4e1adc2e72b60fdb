"""Production, drills and copies of their disks, all with the same archive URL."""

import json
import shutil
import threading
from collections import Counter
from contextlib import contextmanager
from random import Random

import pytest
from msgspec.structs import replace

import revstore
from revstore.cli.files import temporary_copy
from revstore.errors import ConfigError, CorruptionError
from revstore_archive import backlog, new_span, new_timeline, segment_encoding, takeover
from revstore_archive.deployments import deployments_of
from revstore_archive.keys import new_key
from revstore_archive.times import format_time, now_us
from revstore_commands.offline.commands.restore_url import restore_if_empty
from revstore_library.embedded.settings import make_settings
from revstore_member.backup.feed import MemberFeed
from revstore_member.replica.cluster.announcement import announce
from revstore_member.server.initial_restore import Source
from tests.plugins.archive.support import (
    metrics_of,
    take_over,
    write_with_bases,
)
from tests.support.process import wait_for
from tests.support.stores.archives import (
    FAST,
    contents_of,
    files,
    open_store,
    restored_state,
    run,
    spans,
)

pytestmark = pytest.mark.slow

PRUNING = {"archive_retention": "40ms", "archive_base_interval": "10ms"}


class Site:
    """A deployment of one member, with a token and URLs of its own."""

    def __init__(self, name, root, **options):
        self.name, self.path, self.archive = name, root / name, root / "archive"
        self.url, self.options = f"file://{self.archive}", options
        self.identity = {
            "cluster_token": name,
            "peer_urls": (f"http://{name}.invalid:2380",),
            "client_urls": (f"http://{name}.invalid:2379",),
        }
        self.archive.mkdir(exist_ok=True)

    @contextmanager
    def open(self):
        """Start as a server with --restore-if-empty does."""
        flags = {"archive": self.url, "restore-if-empty": True}
        flags["archive-key-file"] = self.options.get("archive_key_file")
        settings = make_settings(
            self.path, wal_options=FAST["wal_options"], **self.identity
        )
        restore_if_empty(replace(settings, listener_flags=flags))
        earlier, is_announced = set(threading.enumerate()), threading.Event()
        with open_store(self.path, self.url, **self.identity, **self.options) as store:
            store.run(lambda replica: announce(replica, is_announced.set))
            wait_for(is_announced.is_set, "the member's URLs in the log", poll_s=0.01)
            yield store
        # A deletion can outlast the store, though not a server's process.
        for thread in set(threading.enumerate()) - earlier:
            if thread.name.startswith("revstore-archive"):
                thread.join()

    def write(self, value):
        with self.open() as store:
            store.put(self.name, value)
            return contents_of(store)

    def recover(self):
        """Lose the disk, and return the state that the next start has."""
        shutil.rmtree(self.path, ignore_errors=True)
        with self.open() as store:
            return contents_of(store)

    def copy_from(self, other):
        shutil.copytree(other.path, self.path)


def tokens(url):
    return [owner and owner.token for owner in deployments_of(spans(url)).values()]


@contextmanager
def older_release():
    """Write segment headers that name no deployment."""
    with pytest.MonkeyPatch.context() as patch:
        for module in (segment_encoding, new_span):
            patch.setattr(module, "deployment_to_record", lambda *_: None)
        for module in (takeover, new_timeline):
            patch.setattr(module, "may_continue", lambda *_: True)
        yield


def write_unrecorded(site, value):
    with older_release():
        return site.write(value)


def keeps(site, before):
    return before.items() <= files(site.archive).items()


def play(seed, root):
    """Let random deployments act, and check each step against what they wrote."""
    random, counts = Random(seed), Counter()
    sites = [Site(name, root, **PRUNING) for name in ("one", "two", "three")]
    newest = {sites[0]: sites[0].write("first")}
    for step in range(14):
        site, other = random.sample(sites, 2)
        recorded = deployments_of(spans(site.url))
        before = {
            name: data
            for name, data in files(site.archive).items()
            if recorded[name.partition("/")[0]].token != site.name
        }
        if site not in newest and other in newest and random.random() < 0.5:
            site.copy_from(other)
            counts["copies"] += 1
        elif site not in newest and len(newest) > 1:
            with pytest.raises(ConfigError, match="several others"):
                site.recover()
            continue
        elif site in newest and random.random() < 0.5:
            assert site.recover() == newest[site]
            counts["recoveries"] += 1
        names = set(files(site.archive))
        with site.open() as store:
            for _ in range(random.randrange(1, 4)):
                revision = store.put(f"key{random.randrange(3)}", f"{step}").revision
                wait_for(
                    lambda at=revision: metrics_of(store)["restorable_revision"] >= at,
                    "an upload",
                    poll_s=0.02,
                )
            newest[site] = contents_of(store)
        counts["deletions"] += bool(names - set(files(site.archive)))
        assert keeps(site, before)
    for site, state in newest.items():
        assert site.recover() == state
    return counts


@pytest.mark.sample("1")
@pytest.mark.parametrize("seed", range(30))
def test_each_deployment_restores_its_own_newest_data(seed, tmp_path, monkeypatch):
    """Whatever the others restore, copy, write and prune, they change none of it."""
    # With a short memory, a member cannot always prove its past.
    monkeypatch.setattr(backlog, "BYTES_MAX", 1500 if seed % 2 else 64 << 20)
    counts = play(seed, tmp_path)
    if seed == 1:  # The sample must cover what matters most.
        assert all(counts[name] for name in ("copies", "recoveries", "deletions"))


@pytest.mark.parametrize("start", ["restore", "copy"])
@pytest.mark.parametrize("release", ["0.5", "0.6"])
def test_production_recovers_beside_a_running_drill(release, start, tmp_path, caplog):
    """Production is idle, so the drill could prove that the timeline is its past."""
    production, drill = Site("production", tmp_path), Site("drill", tmp_path, **PRUNING)
    write = write_unrecorded if release == "0.5" else Site.write
    state = write(production, "customer")
    before = files(production.archive)
    if start == "copy":
        drill.copy_from(production)
    with drill.open() as store:
        assert contents_of(store) == state
        take_over(store)
        store.delete("production")
        wait_for(lambda: metrics_of(store)["revision"] == store.revision, "an upload")
        assert production.recover() == state
    assert keeps(production, before)
    assert tokens(drill.url)[1:] == ["drill", "production"]
    assert "of deployment 'drill'; if that one has the data" in caplog.text


def test_unrecorded_timeline_is_adopted_by_its_idle_store(tmp_path):
    """A downgrade drops the record, but does not bring back older data."""
    site = Site("production", tmp_path)
    write_unrecorded(site, "old")
    with site.open():
        pass
    assert tokens(site.url) == ["production"]
    site.recover()
    state = write_unrecorded(site, "after a downgrade")
    assert tokens(site.url) == ["production", None]
    assert site.recover() == state


@pytest.mark.parametrize("evidence", ["in a segment", "in a base"])
def test_unrecorded_timeline_belongs_to_its_urls(evidence, tmp_path):
    """The first deployment gets its own data, and a third one has to choose."""
    options = {"archive_base_interval": "1us"} if evidence == "in a base" else {}
    old = Site("old", tmp_path, **options)
    successor, third = Site("successor", tmp_path), Site("third", tmp_path)
    with older_release(), old.open() as store:
        if options:
            write_with_bases(store, old.url, 1)
        else:
            store.put("key", "old")
        old_state = contents_of(store)
    successor.write("new")
    with pytest.raises(ConfigError, match="several others"):
        third.recover()
    assert old.recover() == old_state


def test_drill_of_an_older_release_is_ignored(tmp_path):
    """Its timeline records no deployment, but names other URLs."""
    production, drill = Site("production", tmp_path), Site("drill", tmp_path)
    state = production.write("customer")
    write_unrecorded(drill, "test")
    assert production.recover() == state


def test_damage_does_not_bring_back_an_older_timeline(tmp_path):
    """A timeline whose owner cannot be read may be this deployment's newest."""
    site = Site("production", tmp_path)
    site.write("old")
    site.recover()
    site.write("new")
    for path in (site.archive / spans(site.url)[-1].name / "log").iterdir():
        path.write_bytes(b"noise")
    with pytest.raises(CorruptionError):
        site.recover()


@pytest.mark.parametrize("memory_bytes", [1500, 64 << 20])
def test_changed_tokens_keep_archiving(memory_bytes, tmp_path, monkeypatch):
    """At one place, any token restores the newest data, even one that is new."""
    monkeypatch.setattr(backlog, "BYTES_MAX", memory_bytes)
    site = Site("production", tmp_path)
    for number, token in enumerate("abac"):
        site.identity["cluster_token"] = token
        state = site.write(f"{number}")
    assert set(tokens(site.url)) == set("abc")
    site.identity["cluster_token"] = "d"
    assert site.recover() == state


def test_changed_token_leaves_no_gap_and_no_ambiguity(tmp_path):
    """The new timeline is the same store's, so a restore needs no options."""
    site = Site("production", tmp_path)
    site.write("before")
    site.identity["cluster_token"] = "renamed"
    with site.open() as store:
        store.put("key", "after")
        take_over(store)
        assert metrics_of(store)["gaps_total"] == 0
        state = contents_of(store)
    assert restored_state(site.url, tmp_path)[1:] == state


@pytest.mark.parametrize("has_moved", [False, True])
def test_member_without_a_token(has_moved, tmp_path, monkeypatch):
    """One that joined without it continues its cluster's timeline; a copy does not."""
    monkeypatch.setattr(MemberFeed, "has_peers", lambda _: True)
    site = Site("production", tmp_path)
    site.write("by the founder")
    del site.identity["cluster_token"]
    if has_moved:
        site.identity["peer_urls"] = ("http://elsewhere.invalid:2380",)
    site.write("by the joiner")
    assert tokens(site.url) == ["production", *["etcd-cluster"] * has_moved]


def test_copy_without_a_token(tmp_path, monkeypatch):
    """It is no joiner once it has become a cluster with its own URLs."""
    monkeypatch.setattr(MemberFeed, "has_peers", lambda _: True)
    site = Site("production", tmp_path)
    site.write("by the original")
    del site.identity["cluster_token"]
    own_urls = frozenset({"http://elsewhere.invalid:2380"})
    monkeypatch.setattr(MemberFeed, "listed_urls", lambda _: own_urls)
    site.write("by the copy")
    assert tokens(site.url) == ["production", "etcd-cluster"]


def test_default_peer_url_is_no_place(tmp_path):
    """A drill that shares only that with production is not taken for its successor."""
    sites = [Site(name, tmp_path) for name in ("production", "drill", "takeover")]
    for site in sites:
        del site.identity["peer_urls"]
    for site in sites[:2]:
        site.write("value")
    with pytest.raises(ConfigError, match="several others"):
        sites[2].write("value")


def test_key_of_a_drill_does_not_stop_production(tmp_path):
    """Only its own timelines tell a member without a key to upload nothing."""
    pytest.importorskip("pyrage")
    (tmp_path / "key").write_text(new_key())
    production = Site("production", tmp_path)
    production.write("customer")
    Site("drill", tmp_path, archive_key_file=tmp_path / "key").write("test")
    production.recover()
    state = production.write("later")
    assert production.recover() == state


def test_takeover_and_deleting_the_old_timeline(tmp_path, capsys):
    """The successor restores without the old folder, and so does its own successor."""
    old, new, third = (Site(name, tmp_path) for name in ("old", "new", "third"))
    old.write("before the disaster")
    state = new.write("after")
    output = run(capsys, "archive", "list", new.url, "--json")
    listing, _, warning = output.partition("warning: ")
    assert "several deployments" in warning
    listed = json.loads(listing)
    assert [row["deployment"] for row in listed] == ["old", "new"]
    with pytest.raises(ConfigError, match=r"(?s)'old'\n.*from deployment 'new'"):
        third.recover()
    shutil.rmtree(new.archive / listed[0]["timeline"])
    assert new.recover() == state
    assert third.recover() == state


@pytest.mark.parametrize("drill_kind", ["restored", "copied", "in place", "no token"])
def test_reader_without_a_token_must_choose(drill_kind, tmp_path, capsys):
    """Every reader of a URL asks, unless only production has the requested moment."""
    production, drill = Site("production", tmp_path), Site("drill", tmp_path)
    url = production.url
    production.write("earlier")
    state = production.write("customer")
    before_drill = format_time(now_us())
    if drill_kind == "copied":
        drill.copy_from(production)
    elif drill_kind == "in place":
        drill.identity["peer_urls"] = production.identity["peer_urls"]
    elif drill_kind == "no token":
        del drill.identity["cluster_token"]
    drill.write("test")
    path, several = tmp_path / "new", "timelines of several deployments"
    for command in (
        ("restore", url, f"--data-dir={path}"),
        ("restore", url, f"--data-dir={path}", "--to-time=now"),
    ):
        assert several in run(capsys, *command, status=1)
    with pytest.raises(ConfigError, match=several):
        revstore.restore(url, path)
    with pytest.raises(ConfigError, match=several), temporary_copy(url, {}, print):
        pass
    with pytest.raises(ConfigError, match=several):
        restore_if_empty(make_settings(path), source=Source(url, {}, 0))
    assert restored_state(url, tmp_path, timeline=spans(url)[0].timeline)[1:] == state
    assert restored_state(url, tmp_path, to_time=before_drill)[1:] == state
    assert restored_state(url, tmp_path, to_revision=2)[2][0][1] == b"earlier"
    token = "--initial-cluster-token=production"
    printed = run(capsys, "restore", url, f"--data-dir={path}", token)
    assert "if that one has the data that you need" in printed
    with revstore.open(path) as store:
        assert contents_of(store) == state


def test_drill_with_the_token_of_production(tmp_path):
    """It looks like a move to other machines, so only production has to choose."""
    production, drill = Site("production", tmp_path), Site("drill", tmp_path)
    drill.identity["cluster_token"] = "production"
    production.write("customer")
    moved = drill.write("test")
    with pytest.raises(ConfigError, match="other peer URLs"):
        production.recover()
    assert drill.recover() == moved


def test_reader_without_a_token_beside_an_older_release(tmp_path):
    """A timeline without an owner is another deployment's if it ran at other URLs."""
    production = Site("production", tmp_path)
    write_unrecorded(production, "customer")
    state = production.recover()
    assert restored_state(production.url, tmp_path)[1:] == state
    shutil.rmtree(production.archive / spans(production.url)[-1].timeline)
    Site("drill", tmp_path).write("test")
    with pytest.raises(ConfigError, match="several deployments"):
        revstore.restore(production.url, tmp_path / "new")
