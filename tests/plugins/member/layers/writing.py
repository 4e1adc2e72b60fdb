"""Makes a store write each kind of its temporary files, for a test that traces the writes.

python -m tests.plugins.member.layers.writing FOLDER [KEY]
"""

import os
import sys
from contextlib import closing
from pathlib import Path

import revstore
from revstore.cli.main import main
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_library.embedded import range_feed
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.reads import sorter
from tests.support.process import wait_for
from tests.support.stores.layers import encrypt, encrypt_flags, secret

STEP = b"step: "
KEYS = 60


def fill(store):
    for number in range(KEYS):
        store.put(f"key/{number}", secret(number))


def step(name):
    os.write(1, STEP + name.encode() + b"\n")


def run(*arguments, status=0):
    assert main(list(map(str, arguments))) == status


def spill_an_iterator(store):
    spooled = []
    append = range_feed._Spool.append
    range_feed._Spool.append = lambda *args: (append(*args), spooled.append(1))
    range_feed.ROWS_PER_CHUNK = KEYS // 2
    rows = iter(store.range(prefix="key/"))
    next(rows)
    store.compact(store.put("other", "").revision)
    wait_for(lambda: spooled, "a spooled chunk")
    assert sum(row.value == secret(int(row.key[4:])) for row in rows) == KEYS - 1


def damage_history(path):
    place = path / "member" / "lmdb"
    with closing(PluginManager().make_backend("lmdb", place, tables.KEYSPACES)) as raw:
        batch = WriteBatch()
        batch.put(tables.CHANGES, b"\xff", b"damage")
        raw.write(batch, Durability.SYNC)


def exercise(folder, *keys):
    layer = encrypt(folder, *keys) if keys else None
    flags = encrypt_flags(folder, *keys) if keys else []
    options = flags[1:]  # A command follows the directory's layers.
    sorter.RUN_BYTES = 2000
    data, memory = folder / "data", folder / "memory"
    step("restore")
    run("restore", folder / "backup.db", "--data-dir", data, *flags)
    step("iterator")
    with revstore.open(data, layer=layer) as store:
        spill_an_iterator(store)
    step("defrag")
    run("ctl", "defrag", "--data-dir", data, *options)
    step("migrate")
    run("migrate", data, "--data-dir", memory, "--backend=memory", *options)
    step("check")
    run("check", memory, *options)
    step("salvage")
    damage_history(data)
    run("check", data, "--salvage", folder / "saved", *options, status=1)
    step("archive")
    revstore.restore(f"file://{folder / 'archive'}", folder / "replayed", layer=layer)
    step("end")
    for name in ("memory", "saved", "replayed"):
        with revstore.open(folder / name, layer=layer) as store:
            assert store.get("key/7").value == secret(7)


if __name__ == "__main__":
    exercise(Path(sys.argv[1]), *map(int, sys.argv[2:]))
