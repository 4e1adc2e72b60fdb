"""The guide to choosing a backend works as typed."""

import pytest

from tests.support.cluster import free_host
from tests.support.manual import follow, page, section

PAGE = "choosing-a-backend.md"
OPENING = page(PAGE).partition("\n## ")[0]
TRAFFIC = """```console
$ while revstore ctl put greeting hello; do :; done >traffic.log &
```
"""


def follow_on_own_address(text, folder):
    host = free_host()
    url = f"http://{host}:2379"
    return follow(
        text.replace("http://127.0.0.1:2379", url),
        folder,
        ETCD_LISTEN_CLIENT_URLS=url,
        ETCD_ADVERTISE_CLIENT_URLS=url,
        ETCD_LISTEN_PEER_URLS=f"http://{host}:2380",
        ETCDCTL_ENDPOINTS=url,
    )


@pytest.mark.slow
def test_selecting_a_backend(tmp_path):
    """The opening example stores its key in RocksDB."""
    follow_on_own_address(OPENING, tmp_path)
    assert (tmp_path / "data/member/rocksdb").is_dir()


@pytest.mark.slow
@pytest.mark.long
def test_changing_the_backend(tmp_path):
    """The key survives, and the old backend's files go."""
    follow_on_own_address(OPENING + section(PAGE, "Change the backend"), tmp_path)
    assert (tmp_path / "data/member/lmdb").is_dir()
    assert not (tmp_path / "data/member/rocksdb").exists()


@pytest.mark.slow
@pytest.mark.long
def test_advice_for_a_recorded_workload(tmp_path):
    """A single candidate wins however busy the machine is. It is the one in use."""
    text = section(PAGE, "Get advice for your workload")
    text = text.replace("--seconds 60", "--seconds 10")
    command = "$ revstore bench advise"
    text = text.replace(command, f"{command} --backend rocksdb --minutes 0.3")
    *_, advice = follow_on_own_address(OPENING + TRAFFIC + text, tmp_path)
    assert "Recommended: rocksdb" in advice
    assert "needs no conversion" in advice
    assert "--convert-backend" not in advice
