"""Sends random requests through all members at once, and compares their states."""

from collections import Counter, deque
from contextlib import suppress
from itertools import chain
from random import Random

import grpc

from revstore.common.closing import Closing
from revstore.proto import rpc_pb2 as rpc
from revstore.proto.auth_pb2 import Role, User
from revstore.proto.lease_pb2 import Lease
from revstore_member.backup import schema
from revstore_member.backup.file import open_snapshot
from tests.etcd.agreement.encodings import odd_encoding
from tests.support.cluster import free_host
from tests.support.differential.harness import SEED_VARIABLE
from tests.support.process import wait_for
from tests.support.requests.random_logged import (
    PASSWORD,
    ROLES,
    USERS,
    Requests,
    message_types,
)
from tests.support.servers.mixed_cluster import MixedMember

IN_FLIGHT = 12
"""Calls overlap, so that users change between a proposal and its entry."""
ALARM_REQUESTS = 30
"""Alarms are cleared after this many requests, because they block the others."""
TIMEOUT_S = 60
TOKEN_ERRORS = ("invalid auth token", "revision of auth store", "user name is empty")
RECONNECT = [("grpc.max_reconnect_backoff_ms", 200)]


class Traffic(Closing):
    """The clients of a cluster."""

    def __init__(self, members, seed):
        print(f"{SEED_VARIABLE}={seed}")  # noqa: T201
        self.members = []
        self.sent = 0
        self.succeeded = Counter()
        """The number of successful calls, by path."""
        self._random = Random(seed)
        self._requests = Requests(Random(seed))
        self._tokens = {}
        self._has_alarms = False
        self._channels = {}
        for member in members:
            self._add(member)

    def _add(self, member):
        self.members.append(member)
        self._channels[member] = grpc.insecure_channel(f"{member.host}:2379", RECONNECT)

    def close(self):
        for channel in self._channels.values():
            channel.close()

    # ----- single calls

    def call(self, member, path, user="root", /, **fields):
        """Make a call, logging in if necessary. Raises: RpcError."""
        request, response = message_types(path)
        data = request(**fields).SerializeToString()
        for _ in range(IN_FLIGHT):
            call = self.start(member, path, data, user)
            if not _needs_login(call):
                break
            self._log_in(member, user)
        return response.FromString(call.result())

    def start(self, member, path, data, user):
        method = self._channels[member].unary_unary(f"/etcdserverpb.{path}")
        metadata = self._tokens.get(user)
        return method.future(data, TIMEOUT_S, metadata, wait_for_ready=True)

    def _log_in(self, member, user):
        request = rpc.AuthenticateRequest(name=user, password=PASSWORD)
        call = self.start(member, "Auth/Authenticate", request.SerializeToString(), "")
        with suppress(grpc.RpcError):
            token = rpc.AuthenticateResponse.FromString(call.result()).token
            self._tokens[user] = [("token", token)]

    def enable_auth(self):
        """Create root, and users who may write part of the keys."""
        member = self.members[0]
        for role, start in zip(ROLES, (b"\0", b"a", b"b"), strict=True):
            self.call(member, "Auth/RoleAdd", name=role)
            perm = {"permType": "READWRITE", "key": start, "range_end": b"d"}
            self.call(member, "Auth/RoleGrantPermission", name=role, perm=perm)
        for user, role in zip(("root", *USERS), ("root", *ROLES), strict=False):
            self.call(member, "Auth/UserAdd", name=user, password=PASSWORD)
            self.call(member, "Auth/UserGrantRole", user=user, role=role)
        self.call(member, "Auth/AuthEnable")

    def join(self, cluster, name, backend, program=None):
        """Add a voter to a ``MixedCluster``, whose etcdctl would need a login."""
        member = MixedMember(name, cluster.path, backend, free_host())
        cluster.members[name] = member
        self.call(self.members[0], "Cluster/MemberAdd", peerURLs=[member.peer_url])
        command = cluster.command(member, "--initial-cluster-state=existing")
        member.command = [*program, *command[1:]] if program else command
        member.start()
        self._add(member)
        return member

    def make_leader(self, member):
        def leads():
            statuses = {m: self.call(m, "Maintenance/Status") for m in self.members}
            target = statuses[member].header.member_id
            for other, status in statuses.items():
                if status.leader == status.header.member_id != target:
                    with suppress(grpc.RpcError):
                        self.call(other, "Maintenance/MoveLeader", targetID=target)
            return all(status.leader == target for status in statuses.values())

        wait_for(leads, f"{member.name} to lead")

    # ----- random requests

    def send(self, count, members=None):
        """Send requests through ``members``, or all, and wait for their results."""
        members = members or self.members
        calls = deque()
        for _ in range(count):
            path, request, user = self._requests.next()
            data = request.SerializeToString()
            if self._random.random() < 0.15:
                data = odd_encoding(request, self._random)
            member = self._random.choice(members)
            calls.append((member, path, user, self.start(member, path, data, user)))
            self.sent += 1
            if len(calls) == IN_FLIGHT:
                self._finish(*calls.popleft())
            if not self.sent % ALARM_REQUESTS:
                self._clear_alarms(member)
        for call in calls:
            self._finish(*call)
        self._clear_alarms(members[0])

    def _finish(self, member, path, user, call):
        self._has_alarms |= path == "Maintenance/Alarm"
        if call.code() is grpc.StatusCode.OK:
            self.succeeded[path] += 1
            header = message_types(path)[1].FromString(call.result()).header
            self._requests.revision = max(self._requests.revision, header.revision)
        elif user and _needs_login(call):
            self._log_in(member, user)
        assert member.returncode is None, member.run_log_text[-4000:]

    def _clear_alarms(self, member):
        if not self._has_alarms:
            return
        self._has_alarms = False
        for alarm in self.call(member, "Maintenance/Alarm").alarms:
            if alarm.alarm in rpc.AlarmType.values():
                fields = {"memberID": alarm.memberID, "alarm": alarm.alarm}
                self.call(member, "Maintenance/Alarm", action="DEACTIVATE", **fields)

    # ----- states

    def check_agreement(self):
        """Assert that all members have the same state at the same log index."""
        # etcd hashes compacted rows if it has no keys.
        self.call(self.members[0], "KV/Put", key=b"last")
        first, *others = wait_for(self._read_states, "a pause in the log")
        for member, state in zip(self.members[1:], others, strict=True):
            for part, expected in first.items():
                context = f"{part} of {member.name} after {self.sent} requests"
                assert state[part] == expected, f"{context}:\n{state[part]}\n{expected}"

    def _read_states(self):
        """Return None if a lease expired, or a compaction ran, in the meantime."""
        before = self._indexes()
        states = list(map(self._read_state, self.members))
        return states if len(before | self._indexes()) == 1 else None

    def _indexes(self):
        statuses = [self.call(m, "Maintenance/Status") for m in self.members]
        return {i for s in statuses for i in (s.raftIndex, s.raftAppliedIndex)}

    def _read_state(self, member):
        keys = self.call(member, "KV/Range", key=b"\0", range_end=b"\0")
        hashed = self.call(member, "Maintenance/HashKV")
        rows = self._read_backup(member)
        leases = _parse(Lease, rows[schema.LEASES])
        return {
            "auth revision": rows[schema.AUTH][schema.REVISION],
            "auth enabled": rows[schema.AUTH].get(schema.ENABLED) == b"\1",
            "users": _parse(User, rows[schema.USERS]),
            "roles": _parse(Role, rows[schema.ROLES]),
            "alarms": sorted(rows[schema.ALARM]),
            "leases": [(lease.ID, lease.TTL) for lease in leases],
            "revisions": (keys.header.revision, hashed.compact_revision),
            "keys": list(keys.kvs),
            "history": hashed.hash,
        }

    def _read_backup(self, member):
        """Return each bucket's rows. No other call shows the password hashes."""
        path = member.data_dir.with_suffix(".backup")
        save = self._channels[member].unary_stream("/etcdserverpb.Maintenance/Snapshot")
        chunks = save(b"", TIMEOUT_S, self._tokens.get("root"))
        path.write_bytes(
            b"".join(rpc.SnapshotResponse.FromString(c).blob for c in chunks)
        )
        with open_snapshot(path) as file:
            return {name: dict(chain(*file.rows(name))) for name in file.buckets}


def _needs_login(call):
    return any(text in (call.details() or "") for text in TOKEN_ERRORS)


def _parse(kind, rows):
    messages = list(map(kind.FromString, rows.values()))
    for message in messages:
        message.DiscardUnknownFields()
    return messages
