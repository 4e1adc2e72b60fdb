"""Who may open a shared store, with which settings, and by which ways."""

import os
import shutil
import stat
from typing import get_type_hints
from unittest.mock import patch

import psutil
import pytest

import revstore
from revstore import errors
from revstore.cli.main import main
from revstore.common import unix_paths
from revstore.plugin.listeners import listener_flags
from revstore_library.embedded.options import OpenOptions
from revstore_library.embedded.settings import TUNABLE
from revstore_tcp.blocking import TcpBlockingLink
from tests.plugins.library.sharing.opening import shared
from tests.support.process import wait_for
from tests.support.releases import OUTDATED_RELEASE, RELEASE, release
from tests.support.sharer import Sharer


@pytest.mark.parametrize("has_proc", [True, False])
@pytest.mark.parametrize("name", ["deep/" * 60, "a b,c%41?#ü"], ids=["deep", "odd"])
def test_any_path_works(tmp_path, monkeypatch, name, has_proc):
    """A socket's address holds only 100 bytes, and a URL gives characters a meaning."""
    if not has_proc:
        monkeypatch.setattr(unix_paths, "_DESCRIPTORS", "/missing")
    path = tmp_path / name
    with shared(path) as owner, shared(path) as other, other.watch("a") as watcher:
        assert (owner.is_owner, other.is_owner) == (True, False)
        other.put("a", "1")
        assert owner.get("a").value == watcher.next_event().value == b"1"
        assert (other.revision, other.compact_revision) == (2, -1)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({}, r"max_txn_ops \(500, not 128\)"),
        ({"backend": "memory"}, r"backend \('lmdb', not 'memory'\)"),
        ({"wal_options": {"unsafe_no_fsync": True}}, "wal_options"),
        ({"policy": "other"}, "policy"),
    ],
)
def test_conflicting_settings(tmp_path, options, text):
    """They are refused for as long as any process has the store open."""
    first = shared(tmp_path, max_txn_ops=500)
    with shared(tmp_path, max_txn_ops=500, call_timeout_s=60):
        first.close()
        with pytest.raises(errors.ConfigError, match=text):
            shared(tmp_path, **options)
    shared(tmp_path).close()


@pytest.mark.slow
@pytest.mark.long
def test_release_before_the_previous_is_refused(tmp_path, monkeypatch):
    """Its processes go on, and the previous release can replace them one by one."""
    monkeypatch.delenv("REVSTORE_PREVIOUS", raising=False)
    data = tmp_path / "data"
    *too_old, _ = release(OUTDATED_RELEASE, tmp_path / "old")
    *previous, _ = release(RELEASE, tmp_path / "previous")
    with Sharer(data, too_old) as first:
        with pytest.raises(errors.ConfigError, match="close the store in all of them"):
            shared(data)
        first.evaluate("store.put('key', 'old').revision")
        with Sharer(data, previous) as second:
            first.exit()
            second.evaluate("store.count()")  # It has taken over.
            with shared(data) as store:
                second.exit()
                assert store.get("key").value == b"old"
                with Sharer(data, previous) as third:
                    assert third.evaluate("store.count()") == 1


@pytest.mark.slow
def test_previous_release_counts_as_keeping_its_history(tmp_path, monkeypatch):
    """A process that discards it when the store is full could take over."""
    monkeypatch.delenv("REVSTORE_PREVIOUS", raising=False)
    *previous, _ = release(RELEASE, tmp_path / "previous")
    with Sharer(tmp_path / "data", previous):
        shared(tmp_path / "data", when_full="refuse").close()
        with pytest.raises(errors.ConfigError, match="other values for when_full"):
            shared(tmp_path / "data", when_full="compact")


@pytest.mark.parametrize("is_first_shared", [False, True])
def test_all_must_share(tmp_path, is_first_shared):
    """The error names the option."""
    first = revstore.open(tmp_path, shared=is_first_shared)
    with first, pytest.raises(errors.LockedError, match="shared=True"):
        revstore.open(tmp_path, shared=not is_first_shared)


@pytest.mark.slow
def test_only_the_directorys_user_can_connect(tmp_path):
    """The socket is in a private folder, whatever its mode was, and no port opens."""
    (tmp_path / "shared").mkdir(mode=0o777)
    with Sharer(tmp_path) as owner:
        assert stat.S_IMODE((tmp_path / "shared").stat().st_mode) == 0o700
        assert psutil.Process(owner.pid).net_connections("inet") == []


def test_commands_reach_a_running_store(tmp_path, capsys):
    """They read and write as root, also with authentication."""
    with shared(tmp_path, bcrypt_cost=4) as store:
        for words in (
            "user add root:password",
            "user grant-role root root",
            "auth enable",
            "put greeting hello",
            "du",
            "defrag",
            "endpoint status --cluster",
            f"snapshot save {tmp_path}.db",
            "get greeting",
        ):
            assert main(["ctl", *words.split(), f"--data-dir={tmp_path}"]) == 0, words
        assert capsys.readouterr().out.endswith("hello\n")
        assert store.get("greeting").value == b"hello"
    assert main(["ctl", "put", "a", "b", f"--data-dir={tmp_path}"]) != 0
    assert "shared=True" in capsys.readouterr().err


def test_options_are_typed():
    """A type checker knows every setting."""
    flags = {flag.replace("-", "_") for flag in listener_flags()} - {"restore_if_empty"}
    assert {*TUNABLE, *flags} <= get_type_hints(OpenOptions).keys()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_cannot_join_another_users_store(tmp_path):
    """After a takeover, its files would lock that user out."""
    shared(tmp_path).close()
    os.chown(tmp_path / "shared", 12345, -1)
    with pytest.raises(errors.ConfigError, match=r"user 12345.*shared://"):
        shared(tmp_path)


@pytest.mark.slow
def test_deleted_socket_comes_back(tmp_path):
    """Old and new connections work, and survive the handover."""
    with shared(tmp_path) as owner, shared(tmp_path) as old, old.watch("a") as watcher:
        (tmp_path / "shared/revstore.socket").unlink()
        with shared(tmp_path) as new:
            new.put("a", "1")
            owner.close()
            new.put("a", "2")
        assert [next(watcher).value for _ in range(2)] == [b"1", b"2"]


@pytest.mark.slow
@pytest.mark.parametrize("is_deleted", [False, True])
def test_replaced_directory_is_another_store(tmp_path, is_deleted):
    """The old one's processes fail, and neither use nor disturb the new one."""
    path, moved = tmp_path / "data", tmp_path / "moved"
    with shared(path) as owner, shared(path) as attached:
        attached.put("a", "old")
        path.rename(moved)
        if is_deleted:
            shutil.rmtree(moved)
        with shared(path) as new:
            for store in owner, attached:
                wait_for(lambda store=store: "closed" in repr(store), "the failure")
                with pytest.raises(errors.StorageError, match="replaced while"):
                    store.put("a", "lost")
            with shared(path) as other:
                assert new.count() == other.count() == 0
    if not is_deleted:
        with shared(moved) as store:
            assert store.get("a").value == b"old"


@pytest.mark.parametrize("step", ["_send", "_next_record"])
@pytest.mark.parametrize("is_connected", [False, True])
def test_a_signal_handlers_timeout_is_passed_on(tmp_path, step, is_connected):
    """It is an OSError, but no reason to try again."""
    with shared(tmp_path), shared(tmp_path) as store:
        if is_connected:
            store.get("other")
        alarm = patch.object(TcpBlockingLink, step, side_effect=TimeoutError("alarm"))
        with alarm, pytest.raises(TimeoutError, match="alarm"):
            store.get("a")
        assert store.get("a") is None
