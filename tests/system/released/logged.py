"""Records random log entries, with the states that a release gets from them.

Run ``python -m tests.system.released.logged NAME`` for each release, and commit
``logs/NAME.json.gz``. Never rewrite these files.
"""

import gzip
import json
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from revstore_commands.offline.replay import ScratchStore
from tests.support.requests.log_entries import random_entries

LOGS = Path(__file__).with_name("logs")
ENTRIES_PER_HASH = 100


def replay(entries, directory):
    """Return the hashes of the states along a log."""
    states = []
    with ScratchStore(directory) as store:
        store.clear()
        for count, entry in enumerate(entries, start=1):
            store.apply(entry)
            if not count % ENTRIES_PER_HASH:
                found = store.hashes()
                states.append([found.revision, found.kv, found.system])
    return states


if __name__ == "__main__":
    log = random_entries(seed=1, count=5000)
    with TemporaryDirectory() as temporary:
        recorded = replay(log, Path(temporary))
    text = json.dumps({"entries": [entry.hex() for entry in log], "states": recorded})
    with (LOGS / f"{sys.argv[1]}.json.gz").open("xb") as output:
        output.write(gzip.compress(text.encode(), mtime=0))
