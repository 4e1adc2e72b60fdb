"""Records random log entries, with the states that a release gets from them.

Run ``python -m tests.released.logged NAME`` for each release, and commit
``logs/NAME.json.gz``. Never rewrite these files.
"""

import gzip
import json
import sys
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from revstore.offline.replay import ScratchStore
from revstore.proto import rpc_pb2 as rpc
from revstore.state.apply.entries import RequestEncoder
from revstore.state.auth.info import AuthInfo
from tests.agreement.requests import HASH, TAGS, Requests

LOGS = Path(__file__).with_name("logs")
ENTRIES_PER_HASH = 100
STALE, CURRENT = 1, 1 << 40
"""Auth revisions; an entry is refused only for one that is too old."""


def random_entries(seed, count):
    """Return entries from current, stale and anonymous users."""
    requests, encoder = Requests(Random(seed)), RequestEncoder(0)

    def encode(request, user="root"):
        info = AuthInfo(user, requests.usually([CURRENT], [STALE])) if user else None
        tag = TAGS[type(request).__name__]
        return encoder.encode(tag, request.SerializeToString(), info)

    entries = [
        encode(rpc.AuthUserAddRequest(name="root", hashedPassword=HASH)),
        encode(rpc.AuthUserGrantRoleRequest(user="root", role="root")),
        encode(rpc.AuthEnableRequest()),
    ]
    while len(entries) < count:
        requests.revision = len(entries) // 10
        path, request, user = requests.next()
        # An alarm would block the rest of the log.
        if type(request).__name__ in TAGS and path != "Maintenance/Alarm":
            entries.append(encode(request, user))
    return entries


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
