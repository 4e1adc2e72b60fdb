"""The troubleshooting guide works as typed, and quotes real messages."""

import os
import re
from itertools import count

import pytest

import revstore
from revstore.errors import ApiError
from tests.support.cluster import free_host
from tests.support.faults.damage import flip_pattern
from tests.support.manual import follow, opening, page, section
from tests.support.process import wait_for
from tests.support.repository import REPOSITORY, ROOTS
from tests.support.server import start_server
from tests.system.guides.default_address import follow_at_own_address

PAGE = "troubleshooting.md"
FROM_OTHER_LIBRARIES = {
    "does not look like a TLS handshake",
    "failed to verify certificate",
    "looked like an HTTP/1.1 header",
    "missing selected ALPN property",
}


def fill(url):
    """Overwrite one key until the store is full; return its revision."""
    with revstore.connect(url, timeout_s=60) as client:
        writes = (client.put("busy", os.urandom(100_000)) for _ in count())
        with pytest.raises(
            ApiError, match="larger --quota-backend-bytes; on etcd, then disarm"
        ):
            list(writes)
        return client.get("busy").mod_revision


@pytest.mark.slow
def test_opening(tmp_path):
    """The first commands show that a store is full, although it is ready."""
    address = f"{free_host()}:2379"
    url = f"http://{address}"
    with start_server(
        "lmdb",
        tmp_path / "data",
        log_path=tmp_path / "server.log",
        quota_backend_bytes="4MB",
        listen_client_urls=url,
        advertise_client_urls=url,
    ):
        fill(url)
        text = opening(PAGE).replace("localhost:2379", address)
        status, alarms, readiness, log = follow(text, tmp_path, ETCDCTL_ENDPOINTS=url)
    assert address in status
    assert "NOSPACE" in alarms
    assert readiness.endswith("\nok\n")
    assert "database space exceeded" in log


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_way_out_of_a_full_database(backend, tmp_path):
    """The steps make a store writable whose history has filled its quota."""
    url = f"http://{free_host()}:2379"
    urls = {"listen_client_urls": url, "advertise_client_urls": url}
    with start_server(backend, tmp_path / "data", quota_backend_bytes="4MB", **urls):
        revision = fill(url)
        text = section(PAGE, "database space exceeded")
        text = text.replace("REVISION", f"{revision}")
        outputs = follow(text, tmp_path, ETCDCTL_ENDPOINTS=url)
        with revstore.connect(url, timeout_s=60) as client:
            wait_for(lambda: not client.maintenance.alarms(), "the alarm to clear")
            client.put("/app/mode", "on")
    assert outputs[0].endswith(f"revision {revision}\n")


def write_pods(directory):
    """Leave a stopped member with 1,200 keys."""
    pods = [(f"/registry/pods/{number}", "running") for number in range(1199)]
    with (
        start_server("lmdb", directory, max_txn_ops=1200) as server,
        revstore.connect(server.url, timeout_s=60) as client,
    ):
        client.put_many([*pods, ("/registry/pods/web", "to be damaged")])
        assert server.stop() == 0


@pytest.mark.slow
@pytest.mark.long
def test_defragment_a_stopped_member(tmp_path):
    """The directory keeps its keys."""
    write_pods(tmp_path / "data")
    follow(section(PAGE, "Defragment a stopped member"), tmp_path)
    with revstore.open(tmp_path / "data") as store:
        assert store.count() == 1200


@pytest.mark.slow
@pytest.mark.long
def test_check_and_salvage(tmp_path):
    """The check names the damaged key, and the salvage gets it back from the log."""
    write_pods(tmp_path / "data")
    (database,) = (tmp_path / "data").rglob("data.mdb")
    flip_pattern(database, b"to be damaged")
    text = section(PAGE, "Check a directory") + section(
        PAGE, "Salvage what is readable"
    )
    # Both commands exit with status 1, because the source is damaged.
    text = text.replace("$ revstore check", "$ ! revstore check")
    outputs = follow_at_own_address(text, tmp_path)
    assert outputs[-1].split() == ["1200"]


def test_troubleshooting_quotes_real_messages():
    """A reader finds a row by searching for the text on the screen."""
    files = (file for root in ROOTS for file in (REPOSITORY / root).rglob("*.py"))
    source = re.sub(r'"\s+f?"', "", "".join(file.read_text() for file in files))
    cells = re.findall(r"^\| (`.*?`) \|", page(PAGE), re.MULTILINE)
    messages = {message for cell in cells for message in cell.split("`")[1::2]}
    assert len(messages) > 30
    foreign = {message for message in messages if message not in source}
    assert foreign == FROM_OTHER_LIBRARIES
