"""A kill or a power cut between any two system calls of a conversion."""

import shutil
from random import Random

import pytest

import revstore
from revstore_conformance.replay import Replay
from revstore_conformance.simulated_disk import EVERYTHING
from revstore_conformance.system_calls import (
    parse_trace,
    record,
    unavailable_reason,
)
from revstore_member.replica.startup.manifest import manifest_backend, read_manifest
from revstore_member.replica.startup.open_marker import remove_marker
from tests.support.stores import layers, released_data
from tests.support.stores.converting import (
    FILLED,
    backends_of,
    convert,
    fill,
    open_store,
)
from tests.support.stores.released_data import contents

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(bool(unavailable_reason()), reason=unavailable_reason()),
]

SEED = 1
SHORT_SHARE = 0.08


def crashed_disks(root, trace, random):
    """Yield the disks that a kill and a power cut would leave, at each change."""
    replay = Replay(root)
    for call in parse_trace(trace):
        before = replay.files.operation_count()
        replay.apply(call)
        if FILLED in replay.output and replay.files.operation_count() > before:
            yield replay.files.after_cut(EVERYTHING)
            yield replay.files.crashed(random, in_order=True)


@pytest.mark.sample("lmdb-rocksdb")
@pytest.mark.parametrize(
    ("old", "new"),
    [("lmdb", "rocksdb"), ("rocksdb", "lmdb"), ("lmdb", "memory"), ("memory", "lmdb")],
)
def test_one_whole_store_remains(tmpfs_path, long_run, old, new):
    """Afterwards, the operator either tries again or goes back."""
    with open_store(tmpfs_path / "model") as model:
        fill(model)
        expected = contents(model)
    root, trace, cut = (tmpfs_path / name for name in ("root", "trace", "cut"))
    root.mkdir()
    record(["tests.support.stores.converting", f"{root}/data", old, new], trace)
    random = Random(SEED)
    survivors = set()
    for number, disk in enumerate(crashed_disks(root, trace, random)):
        shutil.rmtree(cut, ignore_errors=True)
        disk.dump(root, cut)
        survivor = manifest_backend(cut / "data")
        if survivor in survivors and not long_run and random.random() > SHORT_SHARE:
            continue
        survivors.add(survivor)
        remove_marker(cut / "data")  # It would show that the files are a copy.
        backend = random.choice((old, new))
        with convert(cut / "data", backend) as store:
            assert contents(store) == expected, f"seed {SEED}, disk {number}"
        assert backends_of(cut / "data") == {backend}
    assert survivors == {old, new}


@pytest.mark.sample("lmdb--1")
@pytest.mark.parametrize(
    ("backend", "old", "new"),
    [("lmdb", "", "1"), ("rocksdb", "1", "21"), ("memory", "", "1"), ("lmdb", "1", "")],
)
def test_layers_change_whole(tmpfs_path, long_run, backend, old, new):
    """The next start goes on or goes back, and leaves no file in another form."""
    with open_store(tmpfs_path / "model") as model:
        layers.fill_secrets(model)
        expected = contents(model)
    root, trace, cut = (tmpfs_path / name for name in ("root", "trace", "cut"))
    root.mkdir()
    arguments = [f"{root}/data", backend, old, new, f"{tmpfs_path}"]
    record(["tests.support.stores.layers", *arguments], trace)
    random = Random(SEED)
    stages = set()
    for number, disk in enumerate(crashed_disks(root, trace, random)):
        shutil.rmtree(cut, ignore_errors=True)
        disk.dump(root, cut)
        manifest = read_manifest(cut / "data")
        stage = manifest.get("switching"), f"{manifest.get('layers')}"
        # Files are most at risk while they move.
        is_moving = any(cut.rglob(".incoming/*"))
        share = 1 if long_run else SHORT_SHARE * (4 if is_moving else 0.25)
        if stage in stages and random.random() > share:
            continue
        stages.add(stage)
        remove_marker(cut / "data")
        keys = random.choice((old and "12", new))
        with layers.open_with(cut / "data", tmpfs_path, keys) as store:
            assert contents(store) == expected, f"seed {SEED}, disk {number}"
        assert bool(layers.readable_files(cut)) == (not keys), f"disk {number}"
        assert not [path for path in cut.rglob(".*") if path.is_dir()]
    assert len(stages) == 3


@pytest.mark.sample("lmdb-8fb6e99")
@pytest.mark.parametrize("release", ["8fb6e99", "2bec8c6d"])
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_old_rows_are_converted_whole(tmpfs_path, long_run, release, backend):
    """The next start finishes the conversion of a release's rows."""
    name = f"embedded-{backend}-closed"
    archive = released_data.DATA / release / f"{name}.tar.gz"
    expected = released_data.expected(archive)["contents"]
    root, trace, cut = (tmpfs_path / part for part in ("root", "trace", "cut"))
    root.mkdir()
    record(["tests.support.stores.migrating", f"{archive}", f"{root}"], trace)
    random = Random(SEED)
    number = 0
    for number, disk in enumerate(crashed_disks(root, trace, random)):
        if not long_run and random.random() > SHORT_SHARE / 2:
            continue
        shutil.rmtree(cut, ignore_errors=True)
        disk.dump(root, cut)
        remove_marker(cut / name)
        with revstore.open(cut / name) as store:
            assert contents(store) == expected, f"seed {SEED}, disk {number}"
    assert number > 40
