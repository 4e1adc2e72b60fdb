"""Records a plain and an encrypted archive, with the states that they restore.

Run ``python -m tests.system.released.archived NAME`` for each release and each new
archive format, and commit ``archives/NAME-*``. Never rewrite these files.
"""

import gzip
import json
import sys
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import revstore
from revstore.common.steps import finish
from revstore_archive.keys import new_key
from revstore_archive.objects import FORMAT
from revstore_member.backup.hashes import hash_state
from tests.support.server import start_server
from tests.support.stores.archives import files, wait_archived

ARCHIVES = Path(__file__).with_name("archives")


def hashes(store):
    """Return an embedded store's revision, HashKV, and hash of its leases and users."""
    store.sync()

    def read(replica):
        with replica.backend.snapshot() as snapshot:
            found = finish(hash_state(snapshot))
        return [found.revision, found.kv, found.system]

    return store.run(read)


def changes(client):
    """Make each kind of request, and yield after each."""
    auth = client.auth
    yield client.put("a", "1")
    yield client.lease(90_000, lease_id=7)
    yield client.put_many([("b", "2"), ("c", "3")])
    yield client.put("d", "4", lease=7)
    yield client.replace("a", "5", if_revision=3)
    yield client.replace("a", "stale", if_revision=3)
    yield client.compact(3)
    yield client.delete(start="b", end="c")
    yield client.revoke(7)
    yield client.lease(80_000, lease_id=8)
    for name in ("kept", "deleted"):
        yield auth.add_user(name, "password")
        yield auth.add_role(name)
        yield auth.grant_role(name, name)
        yield auth.grant_permission(name, "read", prefix="a")
    # The two apply rules give this role different permissions.
    yield auth.grant_permission("kept", "read", "a")
    yield auth.grant_permission("kept", "readwrite", "a")
    yield auth.change_password("kept", "another")
    yield auth.delete_role("deleted")
    yield auth.delete_user("deleted")
    yield client.put("last", "6")


def record(root, is_encrypted):
    """Return an archive, with the original's hashes at each moment."""
    url, key, moments = f"file://{root}/archive", root / "key", []
    key.write_text(new_key() if is_encrypted else "")
    with revstore.open(root / "data") as store:
        store.put("in the base", "0")
    flags = {"archive": url, "bcrypt_cost": 4, "archive_interval": "10ms"}
    flags |= {"archive_key_file": key} if is_encrypted else {}
    with (
        start_server("lmdb", root / "data", **flags) as server,
        revstore.connect(server.url) as client,
    ):
        for number, _ in enumerate(changes(client)):
            time = datetime.now(UTC).isoformat()
            client.backup(root / "backup")
            revstore.restore(root / "backup", root / f"{number}", exact_revisions=True)
            with revstore.open(root / f"{number}") as store:
                moments.append([time, hashes(store)])
        # Enough segments follow for a merge, which takes in those above.
        while not any((root / "archive").glob("*/*/merged/0*")):
            wait_archived(url, client.put("filler", "").revision)
        server.stop()
    objects = {name: data.hex() for name, data in files(root / "archive").items()}
    return {
        "format": FORMAT,
        "made_up_key": key.read_text(),
        "moments": moments,
        "objects": objects,
    }


if __name__ == "__main__":
    for kind in ("plain", "encrypted"):
        with TemporaryDirectory() as directory:
            text = json.dumps(record(Path(directory), kind == "encrypted"))
        with (ARCHIVES / f"{sys.argv[1]}-{kind}.json.gz").open("xb") as output:
            output.write(gzip.compress(text.encode(), mtime=0))
