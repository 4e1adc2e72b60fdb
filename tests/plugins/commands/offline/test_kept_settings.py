"""Commands that copy a member keep its settings, or say which they change."""

import re
import shlex
from pathlib import Path

import msgspec
import pytest

import revstore
from revstore.errors import ConfigError
from revstore.plugin.manager import PluginManager
from revstore_member.replica.startup.manifest import read_manifest
from tests.support.cli import cli

__all__ = ["cli"]

pytestmark = pytest.mark.slow

MIGRATE = "migrate old --data-dir new"
SALVAGE = "check old --salvage new"
SMALL_LOG = {"segment_bytes": 1 << 16}


@pytest.fixture(autouse=True)
def second_log(monkeypatch):
    """Register the log plugin under a second name, "other"."""
    initialize = PluginManager.__init__
    plugin = msgspec.structs.replace(
        PluginManager().find("wal", "segment"), name="other"
    )

    def with_plugin(self, *args, **kwargs):
        initialize(self, *args, **kwargs)
        self.register(plugin)

    monkeypatch.setattr(PluginManager, "__init__", with_plugin)


def create(path="old", **settings):
    with revstore.open(path, wal_options=SMALL_LOG, **settings) as store:
        store.put("key", "value")


def plugins_of_copy(path="new", **settings):
    with revstore.open(path, **settings) as store:
        assert store.count() == 1
    manifest = read_manifest(Path(path))
    return f"{manifest['backend']} {manifest['wal']}"


@pytest.mark.parametrize("command", [MIGRATE, SALVAGE])
@pytest.mark.parametrize(
    ("old", "flags", "new"),
    [
        ("rocksdb other", "", "rocksdb other"),
        ("rocksdb segment", "--wal other", "rocksdb other"),
        ("rocksdb other", "--backend lmdb --set rocksdb.bloom_bits=5", "lmdb other"),
        ("lmdb other", "--backend rocksdb --set rocksdb.bloom_bits=5", "rocksdb other"),
        ("lmdb other", "--backend memory --wal segment", "memory segment"),
    ],
)
def test_only_the_named_plugins_change(command, old, flags, new, cli):
    """Options may belong to either side."""
    backend, wal = old.split()
    create(backend=backend, wal=wal)
    cli.out(f"{command} {flags}")
    assert plugins_of_copy() == new


@pytest.mark.parametrize("command", [MIGRATE, SALVAGE])
@pytest.mark.parametrize("in_environment", [False, True])
def test_the_copy_gets_the_options(command, in_environment, cli, monkeypatch):
    """They need no ``--backend`` beside them."""
    create(backend="rocksdb")
    if in_environment:
        monkeypatch.setenv("REVSTORE_SET_ROCKSDB_COMPRESSION", "zstd")
    cli.out(command if in_environment else f"{command} --set rocksdb.compression=zstd")
    newest = max(Path("new/member/rocksdb").glob("OPTIONS-*"))
    assert "  compression=kZSTD" in newest.read_text()


@pytest.mark.parametrize(
    ("command", "backend", "new", "warning"),
    [
        (f"{MIGRATE} --profile kubernetes", "rocksdb", "lmdb", "from rocksdb to lmdb"),
        (f"{MIGRATE} --profile kubernetes", "lmdb", "lmdb", ""),
        (f"{SALVAGE} --profile kubernetes", "rocksdb", "rocksdb", ""),
        (MIGRATE, "memory", "memory", ""),
        (SALVAGE, "memory", "lmdb", "has backend lmdb, not memory"),
    ],
)
def test_an_implied_change_is_reported(command, backend, new, warning, cli):
    """A profile is a request to ``migrate``, but describes the old member in a salvage."""
    create(backend=backend)
    status, _, errors = cli.run(command)
    assert (status, bool(errors)) == (0, bool(warning))
    assert warning in errors
    assert plugins_of_copy() == f"{new} segment"


@pytest.mark.parametrize("command", [MIGRATE, SALVAGE])
@pytest.mark.parametrize("part", ["log", "backend"])
def test_leaving_a_separate_disk_is_reported(command, part, cli, tmp_path):
    """The copy cannot share the place, so it lies in the new directory."""
    if part == "backend":
        Path("disk").mkdir()
        Path("old/member").mkdir(parents=True)
        Path("old/member/lmdb").symlink_to(tmp_path / "disk")
    create(wal_dir="disk" if part == "log" else None)
    status, _, errors = cli.run(command)
    assert status == 0
    assert errors.count("but its copy is in") == 1
    assert f"the {part} was in {tmp_path / 'disk'}" in errors


@pytest.mark.parametrize("wal_dir", [None, "the log"])
@pytest.mark.parametrize(
    ("wanted", "new"),
    [
        ({"wal": "other"}, "rocksdb other"),
        ({"backend": "lmdb"}, "lmdb segment"),
        ({"backend": "lmdb", "wal": "other"}, "lmdb other"),
    ],
)
def test_the_suggested_command_gives_what_was_wanted(wanted, new, wal_dir, cli):
    """It also finds a log that has moved, and quotes its paths."""
    create("my data", backend="rocksdb", wal_dir=wal_dir and "first")
    if wal_dir:
        Path("first").rename(wal_dir)
    with pytest.raises(ConfigError) as refusal:
        revstore.open("my data", wal_dir=wal_dir, **wanted)
    cli.out(re.search("'revstore (migrate .*)'$", str(refusal.value))[1])
    assert plugins_of_copy("NEW", wal_dir=wal_dir and "NEW_WAL", **wanted) == new


def test_a_salvaged_backup_gets_the_chosen_settings(cli):
    """The command that starts it names them."""
    with revstore.open("old") as store:
        store.put("key", "value")
        store.backup("backup.db")
    flags = "--backend rocksdb --name a --initial-advertise-peer-urls http://a:2380"
    output = cli.out(f"check backup.db --salvage 'new dir' {flags}")
    assert shlex.split(output.partition("--data-dir")[2])[1:] == flags.split()
    assert read_manifest(Path("new dir"))["backend"] == "rocksdb"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("restore x --skip-hash-check=maybe", "--skip-hash-check: "),
        ("migrate etcd --data-dir new --from-config x", "needs a revstore directory"),
        ("check x --salvage a --salvage b", "--salvage is repeated"),
    ],
)
def test_a_command_ignores_none_of_its_own_flags(line, message, cli):
    """A value that is neither true nor false does not switch anything on."""
    status, _, errors = cli.run(line)
    assert status
    assert message in errors


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("check old --backend rocksdb", "--backend has no effect"),
        ("check old --data-dir other", "--data-dir has no effect"),
        ("check old --data-dir old --backend lmdb", ""),
        ("check old --name a --name b", "--name is repeated"),
        ("ctl defrag --data-dir old --config etcd.yaml", "nmae"),
        (f"{SALVAGE} --data-dir other", "--data-dir has no effect"),
        (f"{SALVAGE} --config-file etcd.yaml --name a", "ignored because config-file"),
        (
            f"{SALVAGE} --initial-cluster default=http://localhost:2380,b=http://b:1",
            "creates a single member",
        ),
        (f"{MIGRATE} --from-config etcd.yaml", "nmae"),
        (f"{MIGRATE} --name a --name b", "--name is repeated"),
    ],
)
def test_an_ignored_server_setting_is_reported_once(line, warning, cli):
    """The commands accept a member's whole command line."""
    create()
    Path("etcd.yaml").write_text("nmae: a\n")
    status, _, errors = cli.run(line)
    assert status == 0
    assert errors.count(warning) == 1


@pytest.mark.parametrize("command", ["migrate old", "restore backup.db"])
@pytest.mark.parametrize("in_file", ["data-dir: other", "name: other"])
def test_a_copy_goes_only_to_the_directory_that_was_named(command, in_file, cli):
    """etcd's file overrides flags, also with the default for a setting that it lacks."""
    with revstore.open("old") as store:
        store.put("key", "value")
        store.backup("backup.db")
    Path("etcd.yaml").write_text(in_file)
    status, _, errors = cli.run(f"{command} --data-dir new --config-file etcd.yaml")
    assert status == 2
    assert "pass the file as --config" in errors
    assert not [*Path().glob("new*"), *Path().glob("other*")]

    assert cli.run(f"{command} --data-dir new --config etcd.yaml")[0] == 0
    assert plugins_of_copy() == "lmdb segment"

    Path("etcd.yaml").write_text("data-dir: same")
    assert cli.run(f"{command} --data-dir ./same --config-file etcd.yaml")[0] == 0
    assert plugins_of_copy("same") == "lmdb segment"
