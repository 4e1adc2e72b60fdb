"""Stores that start without data, or with less than their archive has."""

import re
import shutil
from contextlib import contextmanager
from functools import partial

import pytest

import revstore
from revstore.errors import ConfigError, PoisonedError, StorageError
from revstore.interfaces.listener import DEFAULT_TOKEN
from revstore_archive import backlog, worker
from tests.plugins.archive.support import take_over, write
from tests.support.cluster import Cluster
from tests.support.process import wait_for
from tests.support.refusals import await_refusal, refusal
from tests.support.servers.postgres import (
    PostgresCluster,
    running_copy,
    running_server,
    wipe,
)
from tests.support.stores.archives import (
    files,
    open_store,
    restored_state,
    spans,
    state_of,
    wait_archived,
)

pytestmark = pytest.mark.slow

UPLOADS = ("--archive-interval=50ms", "--archive-close-timeout=20s")
PLACE = ("http://production.invalid:2380",)
ELSEWHERE = ("http://drill.invalid:2380",)
IDS = frozenset({1, 2, 3})


@pytest.fixture(autouse=True)
def _quick_retries(monkeypatch):
    monkeypatch.setattr(worker, "BACKOFF_MAX_S", 0.05)


@contextmanager
def unreadable(archive):
    """Put a file in an archive's place, so that every request fails."""
    hidden = archive.rename(archive.with_name("hidden"))
    archive.touch()
    yield
    archive.unlink()
    hidden.rename(archive)


@pytest.fixture
def newest(tmp_path, url):
    """The state at revision 5, while the directory "old" has revision 2."""
    write(tmp_path / "a", url, "common")
    shutil.copytree(tmp_path / "a", tmp_path / "old")
    with open_store(tmp_path / "a", url) as store:
        for value in "xyz":
            store.put("key", value)
        return state_of(store)


@pytest.mark.parametrize(
    ("token", "peer_urls", "is_own"),
    [
        ("production", PLACE, True),
        ("production", ELSEWHERE, True),
        ("renamed", PLACE, True),
        (DEFAULT_TOKEN, ELSEWHERE, True),
        ("drill", ELSEWHERE, False),
    ],
)
def test_empty_store_beside_an_archive(token, peer_urls, is_own, tmp_path, url):
    """Only its own deployment's data stops it, and the refusal changes nothing."""
    with open_store(tmp_path / "a", url, cluster_token="production", peer_urls=PLACE):
        pass
    before = files(tmp_path)
    identity = {"cluster_token": token, "peer_urls": peer_urls}
    if is_own:
        with pytest.raises(ConfigError, match=r"call revstore\.restore"):
            open_store(tmp_path / "new", url, **identity)
        assert files(tmp_path) == before
        revstore.restore(url, tmp_path / "new")
    open_store(tmp_path / "new", url, **identity).close()


def test_unreadable_archive_stops_only_an_empty_store(tmp_path, url):
    """Such a store cannot know that it is new."""
    state = write(tmp_path / "a", url, "value")
    with unreadable(tmp_path / "archive"):
        with pytest.raises(StorageError, match="does not start empty"):
            open_store(tmp_path / "new", url)
        with open_store(tmp_path / "a", url) as store:
            assert state_of(store) == state


def test_old_disk_is_refused_at_every_start(newest, tmp_path, url):
    """Its data and the archive stay as they are, and the named timeline has the rest."""
    before = files(tmp_path / "archive")
    for _ in range(5):  # Each start adds an entry, so the log overtakes the archive.
        with pytest.raises(ConfigError, match="revisions 3 to 5") as error:
            open_store(tmp_path / "old", url)
    assert files(tmp_path / "archive") == before
    timeline = re.search(r"--timeline (\S+)", str(error.value))[1]
    assert restored_state(url, tmp_path, timeline=timeline) == newest
    with revstore.open(tmp_path / "old") as store:
        assert store.get("key").value == b"common"


@pytest.mark.parametrize(
    ("flags", "is_copy"),
    [
        ({}, False),
        ({"peer_urls": PLACE}, False),
        ({"peer_urls": ELSEWHERE}, True),
        ({"cluster_token": "drill"}, True),
    ],
)
def test_old_disk_without_its_token(flags, is_copy, tmp_path, url):
    """Only a flag with another value makes it a copy, and the newest disk always starts."""
    identity = {"cluster_token": "production", "peer_urls": PLACE}
    for name in ("old", "newest"):
        with open_store(tmp_path / "a", url, **identity) as store:
            store.put("key", name)
        shutil.copytree(tmp_path / "a", tmp_path / name)
    if is_copy:
        with open_store(tmp_path / "old", url, **flags) as store:
            store.put("key", "copy")
    else:
        with pytest.raises(ConfigError, match="behind its archive"):
            open_store(tmp_path / "old", url, **flags)
    open_store(tmp_path / "newest", url).close()


def test_lost_lease_counts_as_a_change(tmp_path, url):
    """Leases, users and roles make no revisions."""
    write(tmp_path / "a", url, "common")
    shutil.copytree(tmp_path / "a", tmp_path / "old")
    with open_store(tmp_path / "a", url) as store:
        store.lease(9000)
    with pytest.raises(ConfigError, match="behind its archive"):
        open_store(tmp_path / "old", url)


def test_old_disk_stops_once_the_archive_is_back(newest, tmp_path, url):
    """It serves during the outage, and keeps what it has written meanwhile."""
    with unreadable(tmp_path / "archive"):
        store = open_store(tmp_path / "old", url)
        for number in range(9):
            store.put("key", f"{number}")

    def has_stopped():
        try:
            store.put("other", "value")
        except PoisonedError as exc:
            return str(exc)

    with store:
        assert "behind its archive" in wait_for(has_stopped, "a stop", poll_s=0.02)
    assert restored_state(url, tmp_path) == newest
    with revstore.open(tmp_path / "old") as store:
        assert store.get("key").value == b"8"


def test_forcing_outlasts_an_outage(newest, tmp_path, url):
    """The flag is needed only once, even if that start cannot reach the archive."""
    with unreadable(tmp_path / "archive"):
        open_store(tmp_path / "old", url, force_new_cluster=True).close()
    write(tmp_path / "old", url, "chosen")
    state = write(tmp_path / "old", url, "again")
    assert restored_state(url, tmp_path, timeline=spans(url)[-1].timeline) == state


def test_leftover_flag_is_no_choice(newest, tmp_path, url):
    """A disk that was forced at its last start is refused, until the flag is new again."""
    forced = partial(open_store, url=url, force_new_cluster=True)
    forced(tmp_path / "a").close()
    shutil.copytree(tmp_path / "a", tmp_path / "snapshot")
    with forced(tmp_path / "a") as store:
        store.put("key", "later")
    with pytest.raises(ConfigError, match="remove it for one start"):
        forced(tmp_path / "snapshot")
    with pytest.raises(ConfigError, match="behind its archive"):
        open_store(tmp_path / "snapshot", url)
    for _ in range(2):
        forced(tmp_path / "snapshot").close()


def test_old_disk_from_before_a_change_of_timeline(tmp_path, url, monkeypatch):
    """It has all of the first timeline, but the store has gone on in a second one."""
    monkeypatch.setattr(
        "revstore_member.backup.feed.MemberFeed.store_ids", lambda _: IDS
    )
    monkeypatch.setattr(backlog, "BYTES_MAX", 5000)
    monkeypatch.setattr(backlog, "LOG_BATCH_BYTES", 1)
    write(tmp_path / "a", url, "common")
    shutil.copytree(tmp_path / "a", tmp_path / "old")
    (tmp_path / "a" / "member" / "archive.json").unlink()
    with revstore.open(tmp_path / "a") as store:
        for _ in range(70):
            store.put("key", bytes(1000))
    write(tmp_path / "a", url, "after the gap")
    assert len({span.timeline for span in spans(url)}) == 2
    with pytest.raises(ConfigError, match="behind its archive"):
        open_store(tmp_path / "old", url)


def test_outvoted_data_that_is_kept_gets_a_base(tmp_path, url):
    """The earlier bases and entries give the majority's data, so one new span begins."""
    with open_store(tmp_path / "a", url) as store:
        store.put("key", "value")
        wait_archived(url, 2)
        store.run(lambda replica: setattr(replica, "data_mismatch", "it differs"))
    open_store(tmp_path / "a", url, force_new_cluster=True).close()
    state = write(tmp_path / "a", url, "later")
    _, kept = spans(url)
    assert [base.position.revision for base in kept.bases] == [2]
    assert restored_state(url, tmp_path) == state


def test_copy_cannot_stop_the_original(tmp_path, url):
    """The original goes on in a timeline of its own, and both can restart."""
    write(tmp_path / "a", url, "common")
    shutil.copytree(tmp_path / "a", tmp_path / "copy")
    with open_store(tmp_path / "a", url) as store:
        take_over(store)
        write(tmp_path / "copy", url, "copy")
        store.put("key", "original")
    for name in ("a", "copy"):
        write(tmp_path / name, url, "again")
    assert len({span.timeline for span in spans(url)}) == 2


def test_cluster_on_old_and_lost_disks(tmp_path, url):
    """Members start while a peer has the rest, and stop if only the archive has it."""
    with Cluster(tmp_path, ["lmdb"] * 3, [f"--archive={url}", *UPLOADS]) as cluster:
        a, b, late = members = list(cluster.members.values())
        for member in (a, b):
            member.spawn()
        for member in (a, b):
            cluster.await_ready(member)
        cluster.ctl("put", "key", "old", on=a)
        wait_archived(url, 2)
        late.start()
        for member in members:
            member.stop()
            shutil.copytree(member.data_dir, tmp_path / f"old-{member.name}")
        for member in (a, b):
            member.spawn()
        for member in (a, b):
            cluster.await_ready(member)
        cluster.ctl("put", "key", "new", on=a)
        wait_archived(url, 3)
        late.start()
        assert cluster.ctl("get", "key", on=late) == "key\nnew\n"
        cluster.kill()
        for member in members:
            shutil.rmtree(member.data_dir)
        assert "'revstore restore' on each member" in refusal(a)
        for member in (a, b):
            (tmp_path / f"old-{member.name}").rename(member.data_dir)
            member.spawn()
        # The other one may lose its quorum before it can tell.
        first = wait_for(
            lambda: next((m for m in (a, b) if m.returncode), None), "exit"
        )
        assert "revisions 3 to 3" in await_refusal(first)
        assert all("ready to serve" not in m.run_log_text for m in (a, b))


def test_lone_server_with_a_leftover_flag(tmp_path, url):
    """The flag accepts an old disk only at the start for which it was added."""
    with Cluster(tmp_path, ["lmdb"], [f"--archive={url}", *UPLOADS]) as cluster:
        member = cluster.members["a"]

        def write_and_go_back():
            shutil.copytree(member.data_dir, tmp_path / "old")
            cluster.start()
            cluster.ctl("put", "key", "lost")
            member.stop()
            shutil.rmtree(member.data_dir)
            (tmp_path / "old").rename(member.data_dir)

        cluster.start()
        member.stop()
        write_and_go_back()
        member.command.append("--force-new-cluster")
        cluster.start()
        member.stop()
        write_and_go_back()
        assert "remove it for one start" in refusal(member)


@pytest.mark.long
def test_old_database_with_a_leftover_flag(tmp_path, url):
    """The flag only creates a store, so it accepts no loss in one that exists."""
    flags = [f"--archive={url}", *UPLOADS]
    with (
        running_server(fsync="off") as database,
        PostgresCluster(
            tmp_path, database.url, backends=["lmdb"], flags=flags
        ) as cluster,
    ):
        member = cluster.run(cluster.members["a"])
        member.stop()
        shutil.copytree(member.data_dir, tmp_path / "old")
        with running_copy(database) as old_database:
            cluster.run(member, "--force-new-cluster")
            cluster.ctl("put", "key", "lost")
            wait_archived(url, 2)
            wipe(member)
            (tmp_path / "old").rename(member.data_dir)
            member.command.append(f"--set=postgres.url={old_database.url}")
            assert "behind its archive" in refusal(member)


def test_lost_database(tmp_path, url):
    """An empty member joins a store that exists, but does not create it again."""
    with (
        running_server(fsync="off") as database,
        PostgresCluster(
            tmp_path,
            database.url,
            backends=["lmdb"],
            flags=[f"--archive={url}", *UPLOADS],
        ) as cluster,
    ):
        member = cluster.run(cluster.members["a"])
        cluster.ctl("put", "key", "value")
        wait_archived(url, 2)
        wipe(member)
        cluster.run(member)
        wipe(member)
        member.command = cluster.command(member, "--set=postgres.store=lost")
        assert "run 'revstore restore' once" in refusal(member)
