"""A server creates no empty store beside the data that it was meant to serve."""

import re
from pathlib import Path

import pytest

from revstore.errors import ConfigError
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.startup.neighbors import check_no_store_nearby

MARKS = {"etcd": "member/snap/db", "revstore": "revstore.json"}


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def touch(path):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).touch()


def check(path, **settings):
    check_no_store_nearby(MemberSettings(data_dir=Path(path), **settings))


@pytest.mark.parametrize("kind", MARKS)
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("a.etcd", "a.revstore"),
        ("a.revstore", "a.etcd"),
        ("a", "a.revstore"),
        ("a.example.com.etcd", "a.example.com.revstore"),
        ("volume/data", "volume"),
        ("volume/a.etcd", "volume"),
        ("volume", "volume/data"),
        ("volume", "volume/member"),
        ("volume", "volume/member/wal"),
        (".", "default.revstore"),
    ],
)
def test_a_near_miss_is_refused(old, new, kind, tmp_path):
    """The error names the directory and what to do with it, and nothing is created."""
    touch(f"{old}/{MARKS[kind]}")
    before = sorted(tmp_path.rglob("*"))
    way_out = "revstore migrate" if kind == "etcd" else "use --data-dir"
    with pytest.raises(ConfigError, match=re.escape(f"{way_out} {tmp_path / old}")):
        check(new)
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.parametrize("kind", MARKS)
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("a.revstore", "a.revstore"),
        ("a.revstore", "b.revstore"),
        ("a.etcd", "b.revstore"),
        ("a.etcd", "a"),
        ("members/a", "members/b"),
        ("data.old", "data"),
        ("data/lost+found", "data"),
        ("data/damaged", "data"),
        ("data/.snapshot", "data"),
        ("home", "home/projects/data"),
    ],
)
def test_other_neighbors_are_accepted(old, new, kind):
    """These are other members, or data that was set aside on purpose."""
    touch(f"{old}/{MARKS[kind]}")
    check(new)


@pytest.mark.parametrize("new", ["a.revstore", "a.etcd/new"])
def test_a_finished_migration_is_accepted(new):
    """Only a directory without data is checked."""
    touch(f"a.etcd/{MARKS['etcd']}")
    touch(f"{new}/{MARKS['revstore']}")
    check(new)


@pytest.mark.parametrize("file", ["snap/db", "manifest.spare", "directory.id", "0.wal"])
def test_a_part_of_a_data_directory_is_refused(file):
    """A volume's sub-path hides the directory above it."""
    touch(f"mount/{file}")
    with pytest.raises(ConfigError, match="a part of a data directory"):
        check("mount")


def test_a_link_into_a_store_is_refused():
    """The link's target counts."""
    touch(f"volume/{MARKS['revstore']}")
    Path("link").symlink_to("volume/member")
    with pytest.raises(ConfigError, match="inside the store"):
        check("link")


def test_the_migration_keeps_the_servers_settings():
    """Otherwise the server would refuse the result."""
    touch(f"a.etcd/{MARKS['etcd']}")
    flags = "a.revstore --backend rocksdb --wal segment --from-wal-dir log"
    with pytest.raises(ConfigError, match=flags):
        check("a.revstore", backend=PluginChoice("rocksdb"), wal_dir=Path("log"))
