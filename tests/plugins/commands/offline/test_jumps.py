"""A restored store skips the revisions that clients may have seen."""

import shutil
import subprocess
import sys
from random import Random

import pytest

import revstore
from revstore import errors
from revstore.errors import CompactedError
from revstore.interfaces.recoveries import Recoveries, Restore
from revstore.plugin.manager import PluginManager
from revstore.proto import rpc_pb2
from revstore.proto.membership_pb2 import ClusterMemberAttrSetRequest as Announcement
from revstore_commands.offline.check import check
from revstore_commands.offline.migrate import migrate
from revstore_commands.offline.restore import Revisions, restore_snapshot
from revstore_commands.offline.salvage import salvage
from revstore_library.embedded.settings import make_settings
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.state.apply.recoveries import jump_target
from revstore_member.state.mvcc.history.skips import Skips
from revstore_member.state.mvcc.reads.key_count import count_keys
from revstore_member.state.mvcc.tables import ROW_KEYSPACES, SYSTEM_KEYSPACES
from tests.support.members.virtual_cluster import UNSYNCED_LOG, VirtualCluster
from tests.support.releases import BEFORE_JUMPS, release
from tests.support.stores.archives import open_store, restored, run

NOW_S = 1_800_000_000.0
SMALL = {"wal_options": {"segment_bytes": 1 << 20}}


@pytest.fixture
def backup(tmp_path):
    """A backup at revision 3."""
    with revstore.open(tmp_path / "source", backend="memory", **SMALL) as store:
        store.put("key", "first")
        store.put("key", "second")
        store.backup(tmp_path / "backup.db")
    return tmp_path / "backup.db"


@pytest.mark.parametrize("revision", [1, 10**9, 18 * 10**14 - 1])
def test_jump_follows_the_clock(revision):
    """So a second restore of one state, even a moment later, goes beyond the first."""
    assert jump_target(revision, NOW_S) == NOW_S * 1e6 < 2**53
    assert jump_target(revision, NOW_S + 0.5) == (NOW_S + 0.5) * 1e6


@pytest.mark.parametrize("now_s", [0.0, NOW_S])
def test_jump_with_a_clock_that_is_behind(now_s):
    """It still leaves room for lost writes."""
    assert jump_target(18 * 10**14, now_s) == 18 * 10**14 + 10**6


def test_counting_back_leaves_out_the_skips():
    """Each distance gives the same as counting the existing revisions."""
    skips = Skips.of(Recoveries((Restore(3, 10), Restore(10, 20), Restore(22, 30))))
    existing = [1, 2, 3, 10, 20, 21, 22, 30, 31]
    assert [n for n in range(1, 32) if not skips.end_of(n)] == existing
    for position, revision in enumerate(existing):
        found = [skips.count_back(revision, count) for count in range(position + 1)]
        assert found == existing[position::-1]


def check_against(store, history, given_out):
    """``history`` has the keys at each readable revision."""
    for revision in given_out | history.keys():
        if revision in history:
            found = {pair.key: pair.value for pair in store.at(revision).range()}
            assert found == history[revision]
            continue
        with pytest.raises(CompactedError):
            store.at(revision).get("a")
        with pytest.raises(revstore.WatchCanceled) as canceled:
            store.watch(prefix="", start_revision=revision).next_event(timeout_s=60)
        assert canceled.value.compact_revision == min(
            n for n in history if n > revision
        )
    last = store.put("end", "").revision
    first = min(history)
    with store.watch(prefix="", start_revision=first) as watcher:
        keys = dict(history[first])
        while (event := watcher.next_event(timeout_s=60)).revision != last:
            keys[event.key] = event.value
            assert keys == history[event.revision]
    assert keys == history[max(history)]
    assert store.run(lambda replica: count_keys(replica.store.layers)) == store.count()
    history[last] = keys | {b"end": b""}
    given_out.add(last)


@pytest.mark.slow
@pytest.mark.sample("0-*", "1-lmdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
@pytest.mark.parametrize("seed", range(20))
def test_random_restores(seed, backend, tmp_path):
    """Any earlier backup keeps its history, and every other known revision is compacted."""
    random, path = Random(seed), tmp_path / "store"
    history, given_out, backups = {1: {}}, {1}, []
    for number in range(6):
        with revstore.open(path, backend=backend, **SMALL) as store:
            if backups:
                assert store.revision > max(given_out)
                history[store.revision] = history[max(history)]
                given_out.add(store.revision)
            for step in range(random.randrange(1, 5)):
                if not step or random.random() < 0.5:
                    store.backup(file := tmp_path / f"{number}-{step}.db")
                    backups.append((file, dict(history)))
                key, value = random.choice([b"a", b"b"]), random.randbytes(3)
                revision = store.put(key, value).revision
                history[revision] = history[max(history)] | {key: value}
                given_out.add(revision)
            if random.random() < 0.3:
                store.compact(oldest := random.choice(sorted(history)[1:]))
                history = {n: keys for n, keys in history.items() if n >= oldest}
            check_against(store, history, given_out)
        assert not check(path, PluginManager()).problems
        shutil.rmtree(path)
        file, saved = random.choice(backups)
        history = dict(saved)
        revstore.restore(file, path, backend=backend)


def test_jump_gives_the_rows_that_its_backup_gives(backup, tmp_path):
    """A member that was filled from a backup file must compare as equal."""

    def rows(replica):
        replica.store.flushes.flush()
        with replica.backend.snapshot() as view:
            names = [name for name in ROW_KEYSPACES if name not in SYSTEM_KEYSPACES]
            return [[*view.scan(name, b"", None)] for name in names]

    for number in range(3):
        revstore.restore(backup, tmp_path / f"{number}", backend="memory")
        with revstore.open(tmp_path / f"{number}", **SMALL) as store:
            jumped = store.hash_kv(), store.run(rows)
            store.backup(backup)
    revstore.restore(backup, tmp_path / "exact", backend="memory", exact_revisions=True)
    with revstore.open(tmp_path / "exact", **SMALL) as store:
        assert (store.hash_kv(), store.run(rows)) == jumped


def restored_cluster(path, backup, **settings):
    urls = {name: (f"http://{name}:2380",) for name in "abc"}
    for name in urls:
        member = MemberSettings(
            data_dir=path / name,
            name=name,
            peer_urls=urls[name],
            initial_cluster=urls,
            backend=PluginChoice("memory"),
            wal=PluginChoice("segment", UNSYNCED_LOG),
        )
        restore_snapshot(backup, member, PluginManager())
    return VirtualCluster(path, unix_time=NOW_S, **settings)


def test_members_agree_before_they_serve(backup, tmp_path):
    """That includes one that is late, and a later leader does not jump again."""
    with restored_cluster(tmp_path, backup) as cluster:
        assert not any(
            member.replica.recovery_record.may_serve() for member in cluster.up
        )
        cluster["c"].paused = True
        cluster.partition("c")
        leader = cluster.elect("a")
        revision = leader.replica.store.revision
        assert revision >= NOW_S * 1e6
        assert not cluster["c"].replica.recovery_record.may_serve()
        cluster["c"].paused = False
        cluster.heal()
        cluster.until(cluster["c"].replica.recovery_record.may_serve)
        leader.crash()
        cluster.until(cluster.leaders)
        leader.start()
        cluster.advance(5)
        assert [member.replica.store.revision for member in cluster.up] == [
            revision
        ] * 3


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("writes", [False, True])
def test_transaction_cannot_read_a_skipped_revision(
    writes, is_nested, backup, tmp_path
):
    """It is refused without a log entry, which etcd's members would apply."""
    with restored_cluster(tmp_path, backup) as cluster:
        leader = cluster.elect("a")

        def outcome(revision):
            ops = [{"request_range": {"key": b"key", "revision": revision}}]
            ops = [{"request_txn": {"success": ops}}] if is_nested else ops
            ops += [{"request_put": {"key": b"other"}}] * writes
            return cluster.wait(leader.call("KV/Txn", rpc_pb2.TxnRequest(success=ops)))

        applied = leader.replica.applied
        assert outcome(4) == errors.COMPACTED
        assert leader.replica.applied == applied
        assert b"first" in outcome(2)


def test_retention_counts_only_existing_revisions(backup, tmp_path):
    """Otherwise the first automatic compaction would delete the restored history."""
    retention = {"auto_compaction_mode": "revision", "auto_compaction_retention": 3}
    with restored_cluster(tmp_path, backup, **retention) as cluster:
        leader = cluster.elect("a")
        leader.write(b"new")
        leader.replica.retention.catch_up()
        cluster.settle()
        assert leader.replica.store.compact_revision == 2


def test_store_that_has_served_without_jumping_never_jumps(backup, tmp_path):
    """Its other members may run a release that would ignore the jump."""
    with restored_cluster(tmp_path, backup) as cluster:
        for member in cluster.up:
            state = member.replica.cluster
            announced = {"member_ID": member.id, "member_attributes": {"log_id": 1}}
            state.set_attributes(Announcement(**announced))
        assert cluster["a"].replica.recovery_record.may_serve()


def test_exact_and_jumping_members_form_no_cluster(backup, tmp_path):
    """They get different IDs."""

    def cluster_id(name, revisions):
        settings = make_settings(tmp_path / name, backend="memory")
        result = restore_snapshot(
            backup, settings, PluginManager(), revisions=revisions
        )
        return result.identity.cluster_id

    jumping = cluster_id("a", Revisions())
    assert jumping == cluster_id("b", Revisions())
    assert jumping != cluster_id("c", Revisions(is_exact=True))


def test_options_for_exact_revisions(backup, tmp_path, capsys):
    """etcdutl's flags keep their meaning."""
    bump = ["--bump-revision=5", "--mark-compacted"]
    for revision, flags in ((3, ["--exact-revisions"]), (8, bump)):
        path = tmp_path / f"{revision}"
        text = run(capsys, "restore", backup, f"--data-dir={path}", *flags)
        assert "raises the revision" not in text
        with revstore.open(path, **SMALL) as store:
            assert store.revision == revision
    both = ["--exact-revisions", *bump, f"--data-dir={tmp_path}/both"]
    assert "use either" in run(capsys, "restore", backup, *both, status=2)


def test_replay_reports_no_jump(backup, tmp_path, caplog):
    """Only the store that jumps says so, or an exact restore would seem to skip too."""
    url = (tmp_path / "archive").as_uri()
    revstore.restore(backup, tmp_path / "store")
    with open_store(tmp_path / "store", url) as store:
        revision = store.put("key", "third").revision
    with restored(url, tmp_path) as store:
        assert store.revision == revision
    assert caplog.text.count("skipping the revisions") == 1


def test_salvage_jumps_unless_nothing_is_lost(backup, tmp_path):
    """A directory keeps the skips that it had."""
    salvage(backup, make_settings(tmp_path / "from-file"), PluginManager())
    with revstore.open(tmp_path / "from-file") as store:
        revision = store.revision
    assert revision > 10**6
    salvage(tmp_path / "from-file", make_settings(tmp_path / "again"), PluginManager())
    with revstore.open(tmp_path / "again") as store:
        assert store.revision == revision
        with pytest.raises(CompactedError):
            store.at(4).get("key")


def restored_exactly(backup, path):
    revstore.restore(backup, path, exact_revisions=True)


def salvaged(backup, path):
    salvage(backup, make_settings(path), PluginManager())


def restored_and_migrated(backup, path):
    revstore.restore(backup, source := path.with_name("restored"))
    migrate(source, make_settings(path, backend="rocksdb"), PluginManager())


def restored_and_converted(backup, path):
    revstore.restore(backup, path)
    revstore.open(path, backend="rocksdb", convert_backend=True).close()


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [
        revstore.restore,
        restored_exactly,
        salvaged,
        restored_and_migrated,
        restored_and_converted,
    ],
)
def test_release_without_jumps_refuses_a_store_that_jumps(make, backup, tmp_path):
    """It would ignore the jump, and give later writes other revisions than its peers."""
    make(backup, path := tmp_path / "data")
    *prefix, _ = release(BEFORE_JUMPS, tmp_path / "old")
    program = f"import revstore; print(revstore.open({str(path)!r}).revision)"
    result = subprocess.run(
        [*prefix, sys.executable, "-c", program],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
    )
    if make is restored_exactly:
        assert result.stdout == "3\n", result.stderr
    else:
        assert "upgrade revstore" in result.stderr
        with revstore.open(path) as store:
            assert store.revision > 10**6
