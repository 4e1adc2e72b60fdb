"""Makes backups, and prepares and checks the clusters that start from them."""

from __future__ import annotations

from pathlib import Path

import revstore
from revstore.cli.main import main
from tests.support.cluster import Cluster, MemberProcess
from tests.support.process import wait_for
from tests.support.servers.content import Api, dump_state


def prepare(member: MemberProcess, command: str, source: Path, *options: str) -> None:
    """Run ``revstore restore`` or ``migrate`` with the member's own flags."""
    flags = member.command[2:]
    assert main([command, str(source), *flags, *options]) == 0


def assert_consistent(cluster: Cluster) -> None:
    """Wait for every member to catch up, and compare their contents."""
    leader = cluster.members["a"]
    for member in cluster.members.values():
        with Api(leader.address) as first, Api(member.address) as other:
            first.log_in()
            other.log_in()
            revision = first.put_bypassing_alarm(member.name)

            def caught_up(api: Api = other, revision: int = revision) -> bool:
                return api.revision() >= revision

            wait_for(caught_up, f"member {member.name} has revision {revision}")
            assert dump_state(first) == dump_state(other)


def backup_of(path, *values):
    with revstore.open(path, backend="memory") as store:
        for value in values:
            store.put("key", value)
        store.backup(path.with_suffix(".db"))
    return path.with_suffix(".db")
