"""The offline commands read and write directories with layers, and leak nothing."""

import json
import subprocess
import sys
from contextlib import closing

import pytest

import revstore
from revstore.cli.files import temporary_copy
from revstore.cli.main import main
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore.types import Entry
from revstore_commands.offline.datadir import MemberBuilder
from revstore_conformance.system_calls import unavailable_reason
from revstore_member.replica.startup.manifest import (
    MANIFEST,
    SPARE,
    layer_names,
    read_manifest,
)
from revstore_member.state.mvcc import tables
from tests.plugins.member.layers import writing
from tests.support.etcd import needs_tools, start_etcd, tool
from tests.support.repository import REPOSITORY
from tests.support.stores.converting import open_store
from tests.support.stores.layers import (
    MARK,
    encrypt,
    encrypt_flags,
    fill_secrets,
    open_with,
    read_files,
    readable_files,
    secret,
)
from tests.support.stores.released_data import contents

pytestmark = pytest.mark.slow

STRACE = ["strace", "-f", "--seccomp-bpf", "-qq", "-s", "1000000", "-e", "trace=/write"]
STEPS = {"restore", "iterator", "defrag", "migrate", "check", "salvage", "archive"}


@pytest.fixture
def path(tmp_path):
    with open_with(tmp_path / "data", tmp_path, "1") as store:
        fill_secrets(store)
    return tmp_path / "data"


def run(*arguments):
    return main(list(map(str, arguments)))


def key_option(folder, *numbers):
    return encrypt_flags(folder, *numbers)[1]


@pytest.mark.skipif(bool(unavailable_reason()), reason=unavailable_reason())
@pytest.mark.sample("encrypted")
@pytest.mark.parametrize("kind", ["encrypted", "plain"])
def test_no_write_has_a_value(tmp_path, kind):
    """A trace also sees unnamed and deleted files. Without a key, every step has one."""
    with revstore.open(tmp_path / "old", archive=f"file://{tmp_path}/archive") as store:
        writing.fill(store)
        store.backup(tmp_path / "backup.db")
    trace, keys = tmp_path / "trace", ["1"] if kind == "encrypted" else []
    program = [sys.executable, "-m", writing.__name__, tmp_path, *keys]
    subprocess.run([*STRACE, "-o", trace, *program], cwd=REPOSITORY, check=True)
    parts = trace.read_bytes().split(writing.STEP)[1:-1]
    has_value = {part.partition(b"\\n")[0].decode(): MARK in part for part in parts}
    assert has_value == dict.fromkeys(STEPS, kind == "plain")


@pytest.mark.parametrize("command", ["check", "salvage", "migrate", "defrag"])
def test_wrong_or_missing_key_is_no_damage(path, tmp_path, command, capsys):
    """The command fails, and changes and creates nothing."""
    before, new = read_files(path), tmp_path / "new"
    arguments = {
        "check": ["check", path],
        "salvage": ["check", path, "--salvage", new],
        "migrate": ["migrate", path, "--data-dir", new],
        "defrag": ["ctl", "defrag", "--data-dir", path],
    }[command]
    for options, problem in [
        ([], "needs its key"),
        ([key_option(tmp_path, 2)], "key "),
    ]:
        assert run(*arguments, *options) != 0
        output = capsys.readouterr()
        assert problem in output.err
        assert "damaged" not in output.out + output.err
    assert read_files(path) == before
    assert not new.exists()


def test_migrate_changes_layers_and_leaves_its_source(path, tmp_path):
    """The source does not come to need the new key."""
    with open_store(path, layer=encrypt(tmp_path, 1)) as store:
        expected = contents(store)
    option = key_option(tmp_path, 2, 1)
    assert run("migrate", path, "--data-dir", tmp_path / "rekeyed", option) == 0
    plain = ["--data-dir", tmp_path / "plain", "--layer=none"]
    assert run("migrate", path, *plain, option) == 0
    again = ["--data-dir", tmp_path / "again", *encrypt_flags(tmp_path, 3)]
    assert run("migrate", tmp_path / "plain", *again) == 0
    for name, number in (("data", 1), ("rekeyed", 2), ("plain", 0), ("again", 3)):
        layer = encrypt(tmp_path, number) if number else None
        assert bool(readable_files(tmp_path / name)) == (not number)
        with open_store(tmp_path / name, layer=layer) as store:
            assert contents(store) == expected


def test_check_names_a_changed_row_and_salvage_keeps_the_rest(path, tmp_path, capsys):
    """The new directory is encrypted too."""
    place = path / "member" / "lmdb"
    with closing(PluginManager().make_backend("lmdb", place, tables.KEYSPACES)) as raw:
        with raw.snapshot() as view:
            other = view.get(tables.CURRENT, b"secret")
        batch = WriteBatch()
        batch.put(tables.CURRENT, b"key/20", other)
        raw.write(batch, Durability.SYNC)
    new, option = tmp_path / "new", key_option(tmp_path, 1)
    assert run("check", path, "--json", "--salvage", new, option) == 1
    report = json.loads(capsys.readouterr().out)
    assert report["damaged_keys"] == [{"key": "key/20"}]
    assert layer_names(read_manifest(new)) == ["encrypt"]
    with open_store(new, layer=encrypt(tmp_path, 1)) as store:
        assert store.get("secret").value == secret(1)


def test_check_finds_a_forged_entry(path, tmp_path, capsys):
    """The log's own checksums are right."""
    wal = PluginManager().make_wal("segment", path / "member" / "wal", b"", False)
    with closing(wal):
        (last,) = wal.read(wal.last_index(), wal.last_index() + 1)
        wal.append(None, [Entry(last.term, last.index + 1, last.data)])
    assert run("check", path, key_option(tmp_path, 1)) == 1
    assert "changed or moved" in capsys.readouterr().out


def test_salvage_without_a_manifest_follows_the_flags(path, tmp_path):
    """Nothing else says which layers the files have."""
    for name in (MANIFEST, SPARE):
        (path / name).unlink()
    new = tmp_path / "new"
    assert run("check", path, "--salvage", new, *encrypt_flags(tmp_path, 1)) == 1
    with open_store(new, layer=encrypt(tmp_path, 1)) as store:
        assert store.get("secret").value == secret(1)


@pytest.mark.long
def test_ctl_reads_a_directory_through_an_encrypted_copy(path, tmp_path, capsys):
    """The copy's server gets the key."""
    flags = {"set": [key_option(tmp_path, 1).removeprefix("--set=")]}
    with temporary_copy(f"{path}", flags, lambda size: None) as (copy, _):
        assert not readable_files(copy.parent)
    assert (
        run("ctl", "history", "secret", "--data-dir", path, key_option(tmp_path, 1))
        == 0
    )
    assert MARK.decode() in capsys.readouterr().out


@needs_tools
@pytest.mark.long
def test_migration_from_etcd(tmp_path, monkeypatch):
    """Not even the copy of etcd's log is in the new directory."""
    source, new = tmp_path / "etcd", tmp_path / "new"
    with start_etcd(source, binary=tool("etcd")) as etcd:
        with revstore.connect(etcd.address) as client:
            writing.fill(client)
        etcd.kill()
    write_log, found = MemberBuilder.write_log, []

    def search_and_write(*arguments):
        found.extend(readable_files(new))
        write_log(*arguments)

    monkeypatch.setattr(MemberBuilder, "write_log", search_and_write)
    before = read_files(source)
    assert run("migrate", source, "--data-dir", new, *encrypt_flags(tmp_path, 1)) == 0
    assert found + readable_files(new) == []
    assert read_files(source) == before
    with revstore.open(new, layer=encrypt(tmp_path, 1)) as store:
        assert store.get("key/59").value == secret(59)
