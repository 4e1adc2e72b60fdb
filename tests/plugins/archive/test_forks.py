"""Forked children, whose parent has used a bucket."""

import os
import signal
import subprocess
import sys

import pytest

from tests.plugins.archive.clouds import KEYS
from tests.support.etcd import free_ports
from tests.support.process import wait_for
from tests.support.stores.archives import wait_archived
from tests.support.web_servers import is_serving, make_command, request

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="other systems refuse"),
]

PRELUDE = """
import ctypes, multiprocessing, os, signal, sys, traceback, revstore
url = sys.argv[1]
options = {"archive": url, "archive_close_timeout": "60s"}

def by_multiprocessing(work):
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join()
    assert child.exitcode == 0

def by_os(work, fork=os.fork):
    if not (pid := fork()):
        try:
            work()
            os._exit(0)
        finally:
            traceback.print_exc()
            os._exit(1)
    assert os.waitpid(pid, 0)[1] == 0

def without_hooks(work):
    by_os(work, ctypes.PyDLL(None).fork)

def write_and_restore():
    signal.alarm(120)
    with revstore.open("data", **options) as store:
        revision = store.put("key", "value").revision
    revstore.restore(url, f"restored-{revision}", exact_revisions=True)
    with revstore.open(f"restored-{revision}") as store:
        print(store.revision, flush=True)
"""


def run_program(text, url, directory):
    command = [sys.executable, "-c", PRELUDE + text, url]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.sample("by_multiprocessing-s3", "by_os-gs", "without_hooks-az")
@pytest.mark.parametrize("scheme", KEYS)
@pytest.mark.parametrize("fork", ["by_multiprocessing", "by_os", "without_hooks"])
def test_every_generation_archives_and_restores(fork, scheme, cloud, tmp_path):
    """A parent, its child and its grandchild take turns, and then the first two again."""
    program = f"""
def child():
    write_and_restore()
    {fork}(write_and_restore)
    write_and_restore()

write_and_restore()
{fork}(child)
write_and_restore()
"""
    assert run_program(program, cloud.url(scheme), tmp_path).split() == list("23456")


def test_parent_has_used_obstore_itself(cloud, tmp_path):
    """The archive was not even imported then, and the application keeps its modules."""
    program = f"""
import obstore
keys = {{"access_key_id": "made-up", "secret_access_key": "made-up"}}
obstore.store.S3Store(
    "bucket", endpoint="{cloud.endpoint}", client_options={{"allow_http": True}}, **keys
).put("own", b"")

def child():
    write_and_restore()
    assert sys.modules["obstore.exceptions"] is obstore.exceptions

by_os(child)
"""
    assert run_program(program, cloud.url("s3"), tmp_path) == "2\n"


NO_MEMORY_FILE = "vars(os).pop('memfd_create', None)"
NO_TEMPORARY_FILE = "tempfile.NamedTemporaryFile = lambda **_: open('/missing/file')"


@pytest.mark.parametrize("lack", [NO_MEMORY_FILE, NO_TEMPORARY_FILE])
def test_either_place_for_the_copy_is_enough(lack, cloud, tmp_path):
    """conda-forge's Python lacks the first, and a read-only container the second."""
    if lack == NO_TEMPORARY_FILE and not hasattr(os, "memfd_create"):
        pytest.skip("this Python has no memfd_create")
    program = f"import tempfile; {lack}; write_and_restore(); by_os(write_and_restore)"
    assert run_program(program, cloud.url("s3"), tmp_path) == "2\n3\n"


@pytest.mark.parametrize(
    "lack", [f"{NO_MEMORY_FILE}; {NO_TEMPORARY_FILE}", "sys.platform = 'darwin'"]
)
def test_child_that_cannot_archive_takes_no_write(lack, cloud, tmp_path):
    """It may use another's store, but neither takes over, nor opens, nor restores."""
    program = f"""
import tempfile
from revstore.errors import RevstoreError

def refuse(call):
    try:
        call()
    except RevstoreError as exc:
        print("was forked" in str(exc) or repr(exc), flush=True)

def as_client():
    {lack}
    store.put("key", "value")
    with revstore.open("data", shared=True, **options) as own:
        own.put("key", "value")

def as_owner():
    {lack}
    has_left.wait()
    refuse(lambda: store.put("key", "lost"))
    refuse(lambda: revstore.open("data", **options))
    refuse(lambda: revstore.restore(url, "new"))

store = revstore.open("data", shared=True, **options)
by_multiprocessing(as_client)
context = multiprocessing.get_context("fork")
has_left = context.Event()
child = context.Process(target=as_owner)
child.start()
store.close()
has_left.set()
child.join()
assert child.exitcode == 0
write_and_restore()
"""
    output = run_program(program, cloud.url("s3"), tmp_path)
    assert output.split() == ["True", "True", "True", "4"]


APPLICATION = """
import os, revstore
options = {"shared": True, "archive": os.environ["URL"], "archive_close_timeout": "60s"}
with revstore.open("data", **options) as store:
    store.put("started", "yes")

def app(environ, start_response):
    if environ["REQUEST_METHOD"] != "POST":
        start_response("405 Method Not Allowed", [])
        return []
    global store
    store = revstore.open("data", **options)
    body = b"%d %d" % (store.put("key", "value").revision, store.is_owner)
    start_response("200 OK", [("Content-Length", f"{len(body)}")])
    return [body]
"""
SERVERS = {
    "gunicorn": "gunicorn --preload -b 127.0.0.1:{port} --timeout 120 application:app",
    "gevent": "gunicorn --preload -k gevent -b 127.0.0.1:{port} application:app",
    "uwsgi": "uwsgi --http-socket 127.0.0.1:{port} --master --enable-threads "
    "--need-app --module application:app",
}


@pytest.mark.sample("gunicorn", "uwsgi")
@pytest.mark.parametrize("name", SERVERS)
def test_worker_of_a_preloading_server_archives(name, cloud, tmp_path):
    """The master has used the bucket, and the worker becomes the store's owner."""
    url, (port,) = cloud.url("s3"), free_ports(1)
    (tmp_path / "application.py").write_text(APPLICATION)
    command = make_command(*SERVERS[name].format(port=port).split())
    environment = os.environ | {"HOME": f"{tmp_path}", "URL": url}
    environment["XDG_RUNTIME_DIR"] = f"{tmp_path}"
    with subprocess.Popen(
        command, cwd=tmp_path, env=environment, start_new_session=True
    ) as server:
        try:
            wait_for(lambda: is_serving(port), "the web server")
            assert request(port, "POST") == (200, b"3 1")
            wait_archived(url, 3)
        finally:
            os.killpg(server.pid, signal.SIGKILL)
