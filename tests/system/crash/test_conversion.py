"""A kill or a power cut between any two system calls of a change of backend."""

import shutil
from random import Random

import pytest

from revstore.replica.startup.manifest import manifest_backend
from revstore.replica.startup.open_marker import remove_marker
from revstore_conformance.simulated_disk import EVERYTHING
from revstore_conformance.system_calls import (
    Replay,
    parse_trace,
    record,
    unavailable_reason,
)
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
