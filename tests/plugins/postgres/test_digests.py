"""Members on PostgreSQL compare their data, although followers have no links."""

from __future__ import annotations

import pytest

from tests.support.servers.digests import (
    FREQUENT,
    assert_agrees,
    plant_value,
    wait_for_report,
)
from tests.support.servers.postgres import connect


@pytest.mark.slow
@pytest.mark.long
def test_leader_names_the_odd_member(cluster):
    """A value that was planted in a stopped follower is reported, and stops it."""
    # Only the leader compares, and a busy machine must not elect another.
    cluster.flags += ("--election-timeout=2000",)
    leader, odd, _ = (cluster.run(each, FREQUENT) for each in cluster.members.values())
    with connect(odd) as client:
        client.put("key", "right")
    assert_agrees(leader, odd)
    plant_value(odd)
    wait_for_report(leader, odd.name)
    odd.wait_for_log(lambda text: "has stopped serving" in text or None, 20)
