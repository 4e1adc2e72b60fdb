"""Records a release's store in PostgreSQL, and the directory of one of its members.

Run ``python -m tests.system.released.stored_postgres NAME`` for each release, and
commit ``postgres/NAME``. Put the oldest supported PostgreSQL on the PATH, because its
dump loads into all later ones. The tests find every folder there. Never rewrite a
folder.
"""

import gzip
import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import revstore
from revstore_postgres.temporary import find_programs
from tests.support.process import wait_for
from tests.support.servers.postgres import PostgresCluster, query, running_server
from tests.support.stores import released_data
from tests.system.released import stored

DATA = Path(__file__).with_name("postgres")
FLAGS = ("--bcrypt-cost=4",)


def describe(client):
    """Describe the data and the accounts, but not the members, which come and go."""
    accounts = stored.accounts(client)
    del accounts["members"]
    return {"contents": released_data.contents(client), "accounts": accounts}


def load(folder, server):
    """Load a folder's dump into an empty database."""
    dump = gzip.decompress((folder / "dump.sql.gz").read_bytes())
    _run("psql", "-Xq", "--set=ON_ERROR_STOP=1", server.url, input=dump)


def _run(program, *arguments, **options):
    command = [find_programs() / program, *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, check=True, **options).stdout


def _fill(cluster, server):
    """Leave a snapshot, a directory that is newer, and entries that are newer still."""
    member, successor = cluster.members.values()
    cluster.run(member, "--set=postgres.snapshot_bytes=2000")
    with revstore.connect(member.url) as client:
        stored._write_flushed_part(client)
    saved = "SELECT 1 FROM revstore_stores WHERE snapshot_index > 0"
    wait_for(lambda: query(server, saved), "a snapshot")
    assert member.stop() == 0
    with revstore.connect(cluster.run(member).url) as client:
        for name, password in stored.PASSWORDS.items():
            client.auth.add_role(name)
            client.auth.add_user(name, password)
            client.auth.grant_role(name, name)
    assert member.stop() == 0
    with revstore.connect(cluster.run(successor).url) as client:
        stored._write_logged_part(client)
        client.auth.grant_permission("reader", "READ", prefix="hot/")
        client.auth.enable()


def record(folder, scratch):
    """Write a history to a new database, and save the results in a new folder."""
    with (
        running_server() as server,
        PostgresCluster(
            scratch, server.url, backends=["lmdb"] * 2, flags=FLAGS
        ) as cluster,
    ):
        _fill(cluster, server)
        member, successor = cluster.members.values()
        with stored.as_root(successor) as client:
            document = describe(client)
        successor.kill()
        dump = _run(
            "pg_dump", "--no-owner", "--no-acl", "--table=revstore_*", server.url
        )
    folder.mkdir(parents=True)
    (folder / "contents.json").write_text(json.dumps(document, indent=0) + "\n")
    (folder / "dump.sql.gz").write_bytes(gzip.compress(dump, mtime=0))
    with tarfile.open(folder / f"{member.name}.tar.gz", "w:gz") as tar:
        tar.add(member.data_dir, member.name, filter=_anonymous)


def _anonymous(entry):
    entry.uname = entry.gname = ""
    return entry


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        record(DATA / sys.argv[1], Path(temporary))
