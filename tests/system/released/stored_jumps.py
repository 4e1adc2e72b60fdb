"""Records a restored directory that has skipped revisions, and must jump again.

Run ``python -m tests.system.released.stored_jumps NAME`` for each new form of the record
of restores, and commit ``jumps/NAME``. The tests find every folder there. Never rewrite
a folder.
"""

import json
import sys
import tempfile
from pathlib import Path

import revstore
from tests.system.released import stored

DATA = Path(__file__).with_name("jumps")


def record(folder, scratch):
    """Write one key and restore the backup, twice. Save the revision of each write."""
    folder.mkdir(parents=True)
    directory, revisions = scratch / "original", {}
    for name in "restored-once", "restored-twice":
        with revstore.open(directory) as store:
            revisions[name] = store.put("key", name).revision
            store.backup(scratch / f"{name}.db")
        directory = scratch / name
        revstore.restore(scratch / f"{name}.db", directory)
    stored._pack(directory, folder)
    (folder / "contents.json").write_text(json.dumps(revisions, indent=0) + "\n")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        record(DATA / sys.argv[1], Path(temporary))
