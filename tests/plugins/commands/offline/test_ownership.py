"""Offline commands that root runs on another user's directories."""

import os
import re

import pytest

import revstore
from revstore_commands.offline.ownership import keeping_owner
from tests.support.process import run_command
from tests.support.stores.archives import open_store, run

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
]

OWNER = 10001, 10002


def give_away(*paths):
    run_command("chown", "-hR", "{}:{}".format(*OWNER), *paths)


def taken(path):
    found = {each: each.lstat() for each in (path, *path.rglob("*"))}
    return [each for each, s in found.items() if (s.st_uid, s.st_gid) != OWNER]


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_every_command_keeps_the_owner(backend, tmp_path, capsys):
    """That covers the source, new directories, a separate log and a linked backend."""
    home = tmp_path / "service"
    data = home / "data"
    url = f"file://{tmp_path}/archive"
    with open_store(data, url, backend=backend) as store:
        store.put("key", "value")
    (data / "member" / backend).rename(home / "disk")
    (data / "member" / backend).symlink_to(home / "disk")
    give_away(home)
    for command in (
        f"ctl defrag --data-dir {data}",
        f"check {data}",
        f"check {data} --salvage {home}/saved",
        f"migrate {data} --data-dir {tmp_path}/moved",
        f"restore {url} --data-dir {home}/new/data --wal-dir {home}/log",
    ):
        run(capsys, *command.split())
        assert taken(home) == [], command
    assert taken(tmp_path / "moved") == []
    with revstore.open(data) as store:
        assert store.get("key").value == b"value"


def test_roots_own_files_stay(tmp_path):
    """Links do not spread the ownership, and a failure still hands over new files."""
    data = tmp_path / "data"
    member = data / "member"
    member.mkdir(parents=True)
    give_away(data)
    (tmp_path / "other").mkdir()
    kept = [tmp_path / "other" / "file", tmp_path / "linked", data / "notes"]
    for path in kept:
        path.touch()
    (member / "directory").symlink_to(tmp_path / "other")
    (member / "file").symlink_to(kept[0])
    (member / "second name").hardlink_to(kept[1])
    (member / "loop").symlink_to(data)

    def write_and_fail():
        (member / "new").touch()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), keeping_owner(data):
        write_and_fail()
    assert taken(member / "new") == []
    assert {path.stat().st_uid for path in (*kept, tmp_path / "other")} == {0}


@pytest.mark.parametrize("premade", ["data", "log", "unrelated"])
def test_a_directory_that_root_made_is_named(premade, tmp_path, capsys, caplog):
    """After 'sudo mkdir' or a mount, the service could not write there."""
    revstore.open(tmp_path / "old").close()
    home = tmp_path / "service"
    home.mkdir()
    give_away(home)
    (home / premade).mkdir()
    places = f"--data-dir={home}/data", f"--wal-dir={home}/log"
    run(capsys, "migrate", f"{tmp_path}/old", *places)
    named = re.findall("chown -R 10001:10002 (.*?)'", caplog.text)
    assert named == [f"{home / name}" for name in ("data", "log") if taken(home / name)]
    assert bool(named) == (premade != "unrelated")
