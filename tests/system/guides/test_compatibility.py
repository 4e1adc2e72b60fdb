"""The examples of ``revstore ctl`` beside etcdctl work as typed."""

import pytest

from tests.support.cluster import free_host
from tests.support.manual import follow, page
from tests.support.server import start_server


@pytest.mark.slow
@pytest.mark.long
def test_ctl_examples(tmp_path):
    """The command under the lock gets its arguments and the lock's key."""
    script = tmp_path / "migrate.sh"
    script.write_text('#!/bin/sh\necho "$1 $ETCD_LOCK_KEY"\n')
    script.chmod(0o700)
    url = f"http://{free_host()}:2379"
    urls = {"listen_client_urls": url, "advertise_client_urls": url}
    with start_server("lmdb", tmp_path / "data", **urls):
        text = page("reference/compatibility.md")
        *_, locked = follow(text, tmp_path, ETCDCTL_ENDPOINTS=url)
    assert locked.startswith("--all migration/")
