"""One quota holds about as many keys as in etcd, and still bounds the disk."""

import re
from itertools import count
from random import Random
from urllib.request import ProxyHandler, build_opener

import pytest

import revstore
from revstore.errors import ApiError
from revstore_member.replica.space.counting import IN_USE_QUOTAS_MAX
from tests.support.etcd import needs_tools, start_etcd, tool
from tests.support.process import wait_for
from tests.support.server import start_server

pytestmark = [pytest.mark.slow, pytest.mark.etcd, needs_tools]

# Beyond about 2,000 bytes, LMDB gives a row whole pages of its own.
VALUE_SIZES = [
    4,
    100,
    300,
    1000,
    1400,
    1900,
    2100,
    3000,
    4100,
    8200,
    100_000,
    1_000_000,
]
TRANSACTION_BYTES = 50_000


def fill(client, key_bytes, value_bytes, order):
    """Write new keys until one is refused; return their number."""
    random = Random(0)
    value = random.randbytes(value_bytes)
    names = (
        count() if order == "ascending" else iter(lambda: random.getrandbits(60), -1)
    )
    step = min(max(TRANSACTION_BYTES // (key_bytes + value_bytes), 1), 100)
    for written in count(0, step):
        keys = [f"{next(names):016x}".rjust(key_bytes, "/") for _ in range(step)]
        try:
            client.put_many(dict.fromkeys(keys, value))
        except ApiError as error:
            if "space exceeded" not in f"{error}":
                raise
            return written


def metric(server, name):
    with build_opener(ProxyHandler({})).open(f"{server.url}/metrics") as page:
        return float(re.search(rf"(?m)^{name} (.*)", page.read().decode())[1])


@pytest.mark.sample("4-256-random", "2100-16-ascending", "1000000-51-random")
@pytest.mark.parametrize("order", ["ascending", "random"])
@pytest.mark.parametrize("key_bytes", [16, 51, 256])
@pytest.mark.parametrize("value_bytes", VALUE_SIZES)
def test_quota_holds_nine_tenths_of_etcds_keys(
    tmp_path, value_bytes, key_bytes, order, record_property
):
    """At the refusal, the alerts' metric is near the quota, and the sizes are real."""
    quota = max(8 << 20, 64 * value_bytes)
    flags = {
        "quota_backend_bytes": quota,
        "heartbeat_interval": 10,
        "election_timeout": 100,
    }
    # etcd notices its size only when it commits, so it commits after each write.
    etcd = start_etcd(
        tmp_path / "etcd", binary=tool("etcd"), backend_batch_limit=1, **flags
    )
    with etcd, revstore.connect(etcd.url, timeout_s=60) as client:
        etcd_keys = fill(client, key_bytes, value_bytes, order)
    server = start_server("lmdb", tmp_path / "data", **flags)
    with server, revstore.connect(server.url, timeout_s=60) as client:
        keys = fill(client, key_bytes, value_bytes, order)
        wait_for(
            lambda: not metric(server, "revstore_backend_unflushed_bytes"), "a flush"
        )
        used = metric(server, "revstore_quota_used_bytes")
        in_use = metric(server, "etcd_mvcc_db_total_size_in_use_in_bytes")
        size = metric(server, "etcd_mvcc_db_total_size_in_bytes")
        file_bytes = (tmp_path / "data/member/lmdb/data.mdb").stat().st_size
    record_property("share of etcd's keys", round(keys / etcd_keys, 2))
    record_property("quotas in use", round(in_use / quota, 2))
    record_property("quotas on disk", round(size / quota, 2))
    assert keys >= 0.9 * etcd_keys
    assert 0.95 * quota < used <= in_use <= size
    assert in_use // IN_USE_QUOTAS_MAX <= used < 1.25 * quota
    assert size == pytest.approx(file_bytes, rel=0.01)
