"""Gateway routes, mirroring the ``google.api.http`` annotations in etcd's protos."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from revstore.proto import rpc_pb2, v3election_pb2, v3lock_pb2

ROUTES = {
    "etcdserverpb.KV": {
        "/v3/kv/range": "Range",
        "/v3/kv/put": "Put",
        "/v3/kv/deleterange": "DeleteRange",
        "/v3/kv/txn": "Txn",
        "/v3/kv/compaction": "Compact",
    },
    "etcdserverpb.Watch": {"/v3/watch": "Watch"},
    "etcdserverpb.Lease": {
        "/v3/lease/grant": "LeaseGrant",
        "/v3/lease/revoke": "LeaseRevoke",
        "/v3/kv/lease/revoke": "LeaseRevoke",
        "/v3/lease/keepalive": "LeaseKeepAlive",
        "/v3/lease/timetolive": "LeaseTimeToLive",
        "/v3/kv/lease/timetolive": "LeaseTimeToLive",
        "/v3/lease/leases": "LeaseLeases",
        "/v3/kv/lease/leases": "LeaseLeases",
    },
    "etcdserverpb.Cluster": {
        "/v3/cluster/member/add": "MemberAdd",
        "/v3/cluster/member/remove": "MemberRemove",
        "/v3/cluster/member/update": "MemberUpdate",
        "/v3/cluster/member/list": "MemberList",
        "/v3/cluster/member/promote": "MemberPromote",
    },
    "etcdserverpb.Maintenance": {
        "/v3/maintenance/alarm": "Alarm",
        "/v3/maintenance/status": "Status",
        "/v3/maintenance/defragment": "Defragment",
        "/v3/maintenance/hash": "Hash",
        "/v3/maintenance/hashkv": "HashKV",
        "/v3/maintenance/snapshot": "Snapshot",
        "/v3/maintenance/transfer-leadership": "MoveLeader",
        "/v3/maintenance/downgrade": "Downgrade",
    },
    "etcdserverpb.Auth": {
        "/v3/auth/enable": "AuthEnable",
        "/v3/auth/disable": "AuthDisable",
        "/v3/auth/status": "AuthStatus",
        "/v3/auth/authenticate": "Authenticate",
        "/v3/auth/user/add": "UserAdd",
        "/v3/auth/user/get": "UserGet",
        "/v3/auth/user/list": "UserList",
        "/v3/auth/user/delete": "UserDelete",
        "/v3/auth/user/changepw": "UserChangePassword",
        "/v3/auth/user/grant": "UserGrantRole",
        "/v3/auth/user/revoke": "UserRevokeRole",
        "/v3/auth/role/add": "RoleAdd",
        "/v3/auth/role/get": "RoleGet",
        "/v3/auth/role/list": "RoleList",
        "/v3/auth/role/delete": "RoleDelete",
        "/v3/auth/role/grant": "RoleGrantPermission",
        "/v3/auth/role/revoke": "RoleRevokePermission",
    },
    "v3lockpb.Lock": {"/v3/lock/lock": "Lock", "/v3/lock/unlock": "Unlock"},
    "v3electionpb.Election": {
        "/v3/election/campaign": "Campaign",
        "/v3/election/proclaim": "Proclaim",
        "/v3/election/leader": "Leader",
        "/v3/election/observe": "Observe",
        "/v3/election/resign": "Resign",
    },
}


class Rule(msgspec.Struct, frozen=True):
    """The RPC behind an HTTP path."""

    method: str
    """The method's path in the service table."""
    request: type[Message]
    response: type[Message]
    client_streaming: bool
    server_streaming: bool


def _rules() -> Mapping[str, Rule]:
    rules = {}
    for module in (rpc_pb2, v3lock_pb2, v3election_pb2):
        package = module.DESCRIPTOR.package
        for name, service in module.DESCRIPTOR.services_by_name.items():
            for path, method in ROUTES[f"{package}.{name}"].items():
                descriptor = service.methods_by_name[method]
                rules[path] = Rule(
                    method=f"/{package}.{name}/{method}",
                    request=GetMessageClass(descriptor.input_type),
                    response=GetMessageClass(descriptor.output_type),
                    client_streaming=descriptor.client_streaming,
                    server_streaming=descriptor.server_streaming,
                )
    return rules


RULES = _rules()
