"""The shell example for locks; ``store/test_docs.py`` runs the library's Python."""

import pytest

from tests.support.etcd import NO_TOOLS, tool
from tests.support.manual import follow, section
from tests.support.server import start_server


@pytest.mark.slow
@pytest.mark.long
def test_etcdctl_takes_a_lock(tmp_path):
    """``etcdctl lock`` runs its command against a revstore server."""
    if (etcdctl := tool("etcdctl")) is None:
        pytest.skip(NO_TOOLS)
    text = section("reference/locks.md", "Share a lock with etcd's clients")
    text = text.partition("```python")[0].replace("$ etcdctl", f"$ {etcdctl}")
    with start_server("memory", tmp_path / "data") as server:
        follow(text, tmp_path, ETCDCTL_ENDPOINTS=server.url)
