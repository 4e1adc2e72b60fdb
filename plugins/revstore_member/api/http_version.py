"""etcd's /version and /debug/vars, which the client port and the peer port serve."""

from __future__ import annotations

from revstore.version import ETCD_API_VERSION
from revstore_member.api.http import HttpCall, HttpRoutes
from revstore_member.replica.replica import Replica


def add_version(routes: HttpRoutes, replica: Replica) -> None:
    """Register /version (member, cluster and storage versions) and /debug/vars."""

    def version(call: HttpCall) -> None:
        if call.require_get():
            versions = {
                "etcdserver": ETCD_API_VERSION,
                "etcdcluster": replica.cluster_version,
                "storage": replica.status().storage_version or "unknown",
            }
            call.json(200, versions)

    def variables(call: HttpCall) -> None:
        if call.require_get():
            status = {
                "id": f"{replica.member_id:x}",
                "term": replica.term,
                "commit": replica.status().raft_index,
                "applied": replica.applied,
                "lead": f"{replica.leader:x}",
                "raftState": f"State{str(replica.role).title()}",
            }
            call.json(200, {"raft.status": status})

    routes.register("/version", version)
    routes.register("/debug/vars", variables)
