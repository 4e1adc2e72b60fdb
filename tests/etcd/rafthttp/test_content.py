"""etcd and revstore reach the same state from the same log, under either leader."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore.proto import rpc_pb2 as r
from tests.support.process import wait_for
from tests.support.servers.content import Api, dump_state, fill
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = NEEDS_ETCD

SHORT_LOG = ("--snapshot-count=20", "--snapshot-catchup-entries=5")
"""Forces a joining member to catch up from a snapshot."""


def assert_converged(writer: Api, reader: Api) -> None:
    """Wait for the reader to catch up, then compare client-visible state."""
    revision = writer.put("key/last", "x")
    wait_for(lambda: reader.revision() >= revision, f"revision {revision}")
    assert dump_state(writer) == dump_state(reader)


@pytest.mark.sample(every=2)
@pytest.mark.parametrize(
    ("first", "second", "flags"),
    [(ETCD, "lmdb", ()), (ETCD, "memory", SHORT_LOG), ("rocksdb", ETCD, SHORT_LOG)],
)
def test_members_converge(
    first: str, second: str, flags: tuple[str, ...], tmp_path: Path
) -> None:
    """A new member gets history, leases, users and roles from the log or a snapshot.

    Both members still agree after the new one becomes the leader.
    """
    with MixedCluster(tmp_path, (first,), "--bcrypt-cost=4", *flags) as cluster:
        cluster.start()
        old = cluster.members["a"]
        with Api(old.address) as old_api:
            fill(old_api)
            old_api.alarm(r.AlarmRequest.DEACTIVATE)
            # The cluster helpers do not authenticate.
            old_api("Auth/AuthDisable")
            new = cluster.join("b", second)
            with Api(new.address) as new_api:
                assert_converged(old_api, new_api)
                cluster.make_leader(new)
                new_api("Lease/LeaseRevoke", ID=600)
                new_api("Auth/AuthEnable")
                old_api.log_in()
                new_api.log_in()
                new_api.delete("key/06")
                assert_converged(old_api, new_api)
                assert_converged(new_api, old_api)
