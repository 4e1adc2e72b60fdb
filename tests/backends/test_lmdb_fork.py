"""A forked child leaves its parent's defragmentation alone."""

import sys

import pytest

from tests.support.process import run_command

PROGRAM = """
import os, sys
from pathlib import Path
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_lmdb.backend import LmdbBackend
from revstore_lmdb.declarations import LmdbOptions

def write(key):
    batch = WriteBatch()
    batch.put("rows", key, key)
    backend.write(batch, Durability.SYNC)

backend = LmdbBackend(Path(sys.argv[1]), ["rows"], LmdbOptions())
write(b"before")
steps = backend.compact()
next(steps)
write(b"during")
if not os.fork():
    del steps
    sys.exit()
os.wait()
write(b"after")
list(steps)
with backend.snapshot() as view:
    print(*(view.get("rows", key).decode() for key in (b"before", b"during", b"after")))
backend.close()
"""


@pytest.mark.slow
def test_child_exits_during_a_copy(tmp_path):
    """The child's destructors neither delete the copy nor write to its spool."""
    output = run_command(sys.executable, "-W", "ignore", "-c", PROGRAM, tmp_path)
    assert output == "before during after\n"
