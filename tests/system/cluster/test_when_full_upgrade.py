"""``--when-full=compact`` takes effect when the last member without it has gone."""

import os

import pytest

import revstore
from revstore.errors import LimitError
from tests.support.cluster import Cluster
from tests.support.process import wait_for
from tests.support.releases import RELEASE, release

pytestmark = pytest.mark.slow

QUOTA = 2 << 20
VALUE_BYTES = 100_000


def accepts_overwrites(member):
    with revstore.connect(member.client_url, timeout_s=60) as client:
        try:
            for _ in range(2 * QUOTA // VALUE_BYTES):
                client.put("busy", os.urandom(VALUE_BYTES))
        except LimitError:
            return False
    return True


def test_rolling_upgrade_that_adds_the_setting(tmp_path):
    """The last member ran the old release when it applied the first one's setting."""
    with Cluster(tmp_path, ("lmdb", "lmdb")) as cluster:
        first, last = cluster.members.values()
        old = release(RELEASE, tmp_path / "old")
        # Only the last member has a quota, so no other can make room for it.
        first.command = cluster.command(first, "--when-full=compact")
        last.command = [*old, *cluster.command(last)[1:]]
        cluster.start()
        with revstore.connect(last.client_url, timeout_s=60) as client:
            client.put("applied", "both announcements")
        last.stop()
        flags = "--when-full=compact", f"--quota-backend-bytes={QUOTA}"
        last.command = cluster.command(last, *flags)
        last.start()
        wait_for(lambda: accepts_overwrites(last), "history to make way")
