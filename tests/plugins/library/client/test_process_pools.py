"""Clients that are passed to other processes."""

import pickle

import pytest

import revstore
from revstore.errors import ClosedError
from revstore_library.client.process_thread import UNPICKLED_MAX
from tests.support.programs import run_python
from tests.support.tls.server import serve_tls

pytestmark = pytest.mark.slow

POOL = """
import asyncio, multiprocessing, sys, threading
from concurrent.futures import ProcessPoolExecutor
import revstore
from revstore.codecs import Json

def write(store, lease):
    with lease:
        store.put("key", 1, lease=lease)
    return threading.active_count()

def read(store):
    return asyncio.run(store.get("key")).value

async def main(url, ca_file):
    options = {"tls": revstore.client.ChannelTls(ca_file), "user": "root", "password": "x"}
    with revstore.connect(url, **options) as client:
        client.auth.add_user("root", "x")
        client.auth.grant_role("root", "root")
        client.auth.enable()
    with revstore.connect(url, **options) as client:
        store, lease = client.with_codec(Json(int)), client.lease(600, keep=True)
        hasty = client.with_options(timeout_s=0)
        async with revstore.aio.connect(url, codec=Json(int), **options) as reader:
            for method in "fork", "spawn":
                with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
                    assert max(pool.map(write, [store] * 10, [lease] * 10)) < 5
                    assert list(pool.map(read, [reader] * 4, chunksize=2)) == [1] * 4
                    error = pool.submit(hasty.get, "key").exception()
                    assert isinstance(error, revstore.errors.Unavailable), error
        print(store.get("key").version)

if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
"""
MANY = """
import pickle, sys, threading, time, revstore
limit = int(sys.argv[2])
for _ in range(2 * limit):
    with revstore.connect(sys.argv[1]) as client:
        pickle.loads(pickle.dumps(client)).get("key")
while threading.active_count() > limit + 1:
    time.sleep(0.01)
"""


def test_pool_gets_the_client(tmp_path):
    """It arrives with its options, codec, certificates and user."""
    (tmp_path / "program.py").write_text(POOL)
    with serve_tls(tmp_path) as server:
        assert (
            run_python("program.py", *server, cwd=tmp_path, check_stderr=True) == "20\n"
        )


def test_unused_copies_are_closed(urls):
    """A worker that gets a new client with each task does not collect their threads."""
    run_python(
        "-Werror", "-c", MANY, urls["tcp"], f"{UNPICKLED_MAX}", check_stderr=True
    )


def test_closing_a_copy_affects_no_later_one(urls):
    """Each task may use its argument in a with block."""
    with revstore.connect(urls["tcp"]) as client:
        revision = client.put("key", "").revision
        for _ in range(2):
            with pickle.loads(pickle.dumps(client)) as copy:
                assert (copy.endpoints, copy.revision) == (client.endpoints, revision)
                assert copy.get("key")
    with pytest.raises(ClosedError):
        pickle.dumps(client)
