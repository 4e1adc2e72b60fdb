"""``restore`` and ``migrate`` refuse whatever ``check`` calls damaged."""

import shutil
from hashlib import sha256
from random import Random

import pytest

import revstore
from revstore.errors import CorruptionError, RevstoreError
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.check import check
from revstore_commands.offline.migrate import migrate
from revstore_library.embedded.settings import make_settings
from revstore_member.replica.startup import layout

pytestmark = pytest.mark.slow

SMALL = {"wal_options": {"segment_bytes": 1 << 16}}


@pytest.fixture
def source(tmp_path):
    """A directory with puts, a deletion and a lease, and beside it its backup."""
    with revstore.open(tmp_path / "source", **SMALL) as store:
        store.put("a", "1", lease=store.lease(9000).id)
        store.put("victim", "old")
        store.put("victim", "new")
        store.delete("victim")
        store.backup(tmp_path / "backup.db")
    return tmp_path / "source"


def flip_a_bit(data, random):
    """Most of a small database is padding, so take a byte that is not zero."""
    position = random.choice([n for n, byte in enumerate(data) if byte])
    flipped = data[position] ^ 1 << random.randrange(8)
    return data[:position] + bytes([flipped]) + data[position + 1 :]


@pytest.mark.parametrize("has_new_checksum", [True, False])
def test_restore_agrees_with_check(has_new_checksum, source, tmp_path, long_run):
    """A damaged etcd gives its backup a valid checksum, and no flag accepts a wrong one."""
    content = (tmp_path / "backup.db").read_bytes()
    file, target, refused = tmp_path / "flipped.db", tmp_path / "target", 0
    seeds = (3000 if long_run else 150) if has_new_checksum else 5
    for seed in range(seeds):
        data = flip_a_bit(content[:-32], Random(seed))
        file.write_bytes(
            data + (sha256(data).digest() if has_new_checksum else content[-32:])
        )
        if check(file, PluginManager()).problems:
            print("seed", seed)  # noqa: T201 - shown after a failure
            with pytest.raises(CorruptionError, match=f"check {file} --salvage"):
                revstore.restore(file, target, backend="memory", skip_hash_check=True)
            assert not target.exists()
            refused += 1
    assert refused


def test_migrate_agrees_with_check(source, tmp_path, long_run):
    """The damage can be in any file."""
    copy, target, refused = tmp_path / "copy", tmp_path / "target", 0
    names = sorted(f.relative_to(source) for f in source.rglob("*") if f.is_file())
    for seed in range(400 if long_run else 30):
        random = Random(seed)
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(source, copy)
        file = copy / random.choice(names)
        if any(data := file.read_bytes()):
            file.write_bytes(flip_a_bit(data, random))
        try:
            is_damaged = bool(check(copy, PluginManager()).problems)
        except RevstoreError:
            continue
        if is_damaged:
            print("seed", seed, file)  # noqa: T201 - shown after a failure
            with pytest.raises(RevstoreError, match="--salvage"):
                migrate(copy, make_settings(target), PluginManager())
            assert not target.exists()
            refused += 1
    assert refused


@pytest.mark.parametrize("note", [layout.OUTDATED, layout.DIVERGED])
def test_migrate_refuses_a_member_that_lacks_writes(note, source, tmp_path):
    """Its files are intact."""
    (source / note).touch()
    with pytest.raises(CorruptionError, match=f"check {source} --salvage"):
        migrate(source, make_settings(tmp_path / "target"), PluginManager())
