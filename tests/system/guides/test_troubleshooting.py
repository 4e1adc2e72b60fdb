"""The troubleshooting guide works as typed, and quotes real messages."""

import os
import re
from itertools import count

import pytest

import revstore
from revstore.errors import ApiError
from tests.support.cluster import free_host
from tests.support.manual import follow, page
from tests.support.repository import REPOSITORY, ROOTS
from tests.support.server import start_server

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
        with pytest.raises(ApiError, match="then disarm its alarm"):
            list(writes)
        return client.get("busy").mod_revision


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_way_out_of_a_full_database(backend, tmp_path):
    """The steps make a store writable whose history has filled its quota."""
    url = f"http://{free_host()}:2379"
    urls = {"listen_client_urls": url, "advertise_client_urls": url}
    with start_server(backend, tmp_path / "data", quota_backend_bytes="4MB", **urls):
        revision = fill(url)
        text = page("troubleshooting.md").replace("REVISION", f"{revision}")
        outputs = follow(text, tmp_path, ETCDCTL_ENDPOINTS=url)
    assert outputs[1].endswith(f"revision {revision}\n")


def test_troubleshooting_quotes_real_messages():
    """A reader finds a row by searching for the text on the screen."""
    files = (file for root in ROOTS for file in (REPOSITORY / root).rglob("*.py"))
    source = re.sub(r'"\s+f?"', "", "".join(file.read_text() for file in files))
    cells = re.findall(r"^\| (`.*?`) \|", page("troubleshooting.md"), re.MULTILINE)
    messages = {message for cell in cells for message in cell.split("`")[1::2]}
    assert len(messages) > 30
    foreign = {message for message in messages if message not in source}
    assert foreign == FROM_OTHER_LIBRARIES
