"""Converts a release's directory in many batches, for a test that traces the calls."""

import os
import sys
from pathlib import Path

import revstore
from revstore_member.state.migrations import format_1, format_2
from tests.support.stores.converting import FILLED
from tests.support.stores.released_data import unpack


def use_small_batches(patch, rows=10):
    for step in (format_1, format_2):
        patch(step, "BATCH_ROWS", rows)
        patch(step, "_CHUNK", 5)


def main(archive, parent):
    directory = unpack(archive, parent)
    for path in (parent, *parent.rglob("*")):
        handle = os.open(path, os.O_RDONLY)
        os.fsync(handle)
        os.close(handle)
    os.write(1, FILLED)
    use_small_batches(setattr, 40)
    revstore.open(directory).close()


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
