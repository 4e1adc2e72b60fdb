"""The kernels on the path of a write: two members get the same calls and entries.

Requests arrive in groups, one by one, and as entries from another member. The last are
not validated, like those in a log that etcd wrote.
"""

import logging
import random
from collections import Counter
from contextlib import closing, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

from revstore.common import kernels
from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as r
from revstore_member.api.service import build_table
from revstore_member.replica.serving.pending import Proposal
from revstore_member.state.apply.dispatch import StateMachine
from revstore_member.state.apply.entries import RequestEncoder
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.mvcc.tables import KEYSPACES
from revstore_member.state.requests import Tag
from tests.support.batches import DirectBatch
from tests.support.members.virtual_shell import VirtualShell

LONG_CASES = 1_000_000
METHODS = {
    Tag.PUT: "KV/Put",
    Tag.TXN: "KV/Txn",
    Tag.DELETE_RANGE: "KV/DeleteRange",
    Tag.LEASE_GRANT: "Lease/LeaseGrant",
}
TAGS = (*[Tag.TXN] * 5, *[Tag.PUT] * 3, Tag.DELETE_RANGE, Tag.LEASE_GRANT)
FIRST_REVISIONS = (1, 1, 100, 16_300, 2**31 - 50, 2**56 - 50, 2**62)
"""Just below the points at which a revision's encoding grows."""
LEASES = (7, -1, 2**63 - 1, -(2**63), 300)
USERS = ("root",) * 4 + ("\u00e9va",) * 4 + ("unknown", "")
TARGETS = ("version", "create_revision", "mod_revision", "value", "lease")


class Requests:
    """Generates requests; ``oddness`` scales the share of unusual and invalid ones."""

    def __init__(self, rng, store):
        self.rng, self.store, self.oddness = rng, store, 0
        sizes = rng.choices((1, 2, 2, 30, 127, 128, 300), k=rng.choice((6, 12, 60)))
        self.keys = sorted({bytes(rng.choices(b"\0ab\xff", k=n)) for n in sizes})

    def odd(self):
        return self.rng.random() < 0.03 * self.oddness

    def flag(self, chance=0.3):
        return self.rng.random() < chance

    def value(self):
        return bytes([self.rng.randrange(3)]) * self.rng.choice((0, 1, 1, 120, 3000))

    def span(self, key):
        end = self.rng.choice((b"\0", b"b", key + b"\1")) if self.odd() else b""
        return {"key": b"" if self.odd() else key, "range_end": end}

    def put(self, key):
        put = r.PutRequest(key=b"" if self.odd() else key, prev_kv=self.flag())
        put.ignore_value, put.ignore_lease = self.flag(0.03), self.flag(0.03)
        if not put.ignore_value or self.odd():
            put.value = self.value()
        if self.flag() and (not put.ignore_lease or self.odd()):
            put.lease = self.rng.choice(LEASES)
        return put

    def delete(self, key):
        return r.DeleteRangeRequest(**self.span(key), prev_kv=self.flag())

    def get(self, key):
        get = r.RangeRequest(**self.span(key), limit=int(self.flag()))
        for name in ("keys_only", "count_only", "serializable"):
            setattr(get, name, self.flag(0.1))
        for name in ("revision", "min_mod_revision", "max_create_revision"):
            if self.odd():
                setattr(get, name, self.revision())
        get.sort_order = self.rng.randrange(4) if self.odd() else 0
        return get

    def revision(self):
        return self.store.revision - self.rng.choice((-1, 0, 0, 1, 2, 5, 20))

    def comparison(self):
        rng, last = self.rng, 6 if self.odd() else 4
        target = rng.randrange(last + 1)
        name = rng.choice(TARGETS) if self.odd() else TARGETS[target % 5]
        numbers = (0, 0, 1, 2, self.revision(), self.revision(), rng.choice(LEASES))
        return r.Compare(
            **self.span(rng.choice(self.keys)),
            **{name: self.value() if name == "value" else rng.choice(numbers)},
            target=target,
            result=rng.randrange(last),
        )

    def op(self, key):
        if self.odd():
            return r.RequestOp(request_txn=self.txn() if self.flag() else None)
        kind = self.rng.randrange(5)
        if kind == 0:
            return r.RequestOp(request_range=self.get(self.rng.choice(self.keys)))
        if kind == 1:
            return r.RequestOp(request_delete_range=self.delete(key))
        return r.RequestOp(request_put=self.put(key))

    def branch(self):
        rng = self.rng
        count = min(rng.choice((0, 1, 1, 1, 2, 4)), len(self.keys))
        if self.odd() and self.flag(0.03):
            return [
                {"request_put": {"key": b"%d" % n}}
                for n in range(rng.randint(127, 132))
            ]
        keys = rng.sample(self.keys, count)
        return [self.op(keys[0] if self.odd() else key) for key in keys]

    def txn(self):
        compare = [self.comparison() for _ in range(self.rng.choice((0, 1, 1, 2)))]
        return r.TxnRequest(
            compare=compare, success=self.branch(), failure=self.branch()
        )

    def message(self, tag):
        rng = self.rng
        if tag == Tag.LEASE_GRANT:
            ttl = rng.choice((-1, 0, 60, 9 * 10**9, 9 * 10**9 + self.odd()))
            lease = rng.choice(
                (rng.getrandbits(62), rng.getrandbits(9), 0, *LEASES[:2])
            )
            request = r.LeaseGrantRequest(ID=lease, TTL=ttl)
        elif tag == Tag.TXN:
            request = self.txn()
        else:
            request = (self.put if tag == Tag.PUT else self.delete)(
                rng.choice(self.keys)
            )
        return self.maybe_mutate(request.SerializeToString())

    def maybe_mutate(self, data):
        rng = self.rng
        while data and (self.odd() or self.odd()):
            near = rng.randrange(min(len(data), 16))
            at = rng.choice((near, len(data) - 1 - near, rng.randrange(len(data))))
            head, byte, tail = data[:at], data[at], data[at + 1 :]
            data = rng.choice(
                (
                    head,
                    head + tail,
                    head + rng.randbytes(1) + tail,
                    head + bytes([byte ^ 1 << rng.randrange(8)]) + tail,
                    head + bytes([byte | 128, 0]) + tail,
                    data + bytes([rng.randrange(10) << 3, rng.randrange(3)]),
                    data + data,
                )
            )
        return data


class Member:
    """A member, and a trace of all that can be observed of it."""

    def __init__(self, shell, rng):
        self.shell, self.rng, self.trace = shell, rng, []
        self.replica = replica = shell.serve(max_txn_ops=rng.choice((3, 128, 128, 200)))
        self.store, self.encoder = replica.store, RequestEncoder(1 << 40)
        self.store.revision = rng.choice(FIRST_REVISIONS)
        self.requests, self.flush_job = Requests(rng, self.store), None
        replica.authenticate = lambda metadata: self.identity(metadata["user"])
        self.table = build_table(replica)
        self.watch(replica.hub, "notify", list)
        self.watch(replica.consensus, "propose", list)
        self.add_users()
        for lease in LEASES:
            self.admin(Tag.LEASE_GRANT, r.LeaseGrantRequest(ID=lease, TTL=60))

    def watch(self, owner, name, copy):
        original = getattr(owner, name)

        def record(argument):
            self.trace += copy(argument)
            return original(argument)

        setattr(owner, name, record)

    def identity(self, user):
        if not user or not self.replica.auth.enabled:
            return None
        return AuthInfo(user, self.replica.auth.revision - self.requests.odd())

    def admin(self, tag, request):
        self.replica.proposer.propose_internal(tag, request, self.note)
        self.shell.settle()

    def note(self, outcome):
        is_error = isinstance(outcome, ApiError)
        self.trace.append((outcome.code, outcome.message) if is_error else outcome)

    def add_users(self):
        for name in {"root": 0, USERS[4]: 0}:
            options = {"no_password": True}
            self.admin(
                Tag.AUTH_USER_ADD, r.AuthUserAddRequest(name=name, options=options)
            )
            self.admin(Tag.AUTH_ROLE_ADD, r.AuthRoleAddRequest(name=name))
            grant = r.AuthUserGrantRoleRequest(user=name, role=name)
            self.admin(Tag.AUTH_USER_GRANT_ROLE, grant)
        keys = self.requests.keys
        for kind, end in (("READWRITE", keys[-2]), ("WRITE", keys[-1])):
            perm = {"permType": kind, "key": b"\0", "range_end": end}
            grant = r.AuthRoleGrantPermissionRequest(name=USERS[4], perm=perm)
            self.admin(Tag.AUTH_ROLE_GRANT_PERMISSION, grant)

    def call(self, tag, messages, user):
        batch = DirectBatch(len(messages), {"user": user})
        method = self.table[f"/etcdserverpb.{METHODS[tag]}"]
        batch.serve(method, messages, try_batch=self.rng.random() < 0.8)
        return batch.calls

    def receive(self, tag, messages, user):
        """Append entries as if this member had forwarded them to a leader."""
        entries = self.encoder.encode_all(tag, messages, self.identity(user))
        proposals = [Proposal(tag, data, None, self.note, None) for data in entries]
        self.replica.proposer.pending.add_forwarded(proposals, float("inf"))
        self.replica.consensus.propose([*map(self.requests.maybe_mutate, entries)])
        return []

    def write(self):
        """Send a few groups, which are applied together; return their total size."""
        rng, calls, total = self.rng, [], 0
        for _ in range(rng.choice((1, 2, 4))):
            self.requests.oddness = rng.choice((0, 0, 0, 1, 3))
            tag, count = rng.choice(TAGS), rng.choice((1, 2, 8, 20))
            messages = [self.requests.message(tag) for _ in range(count)]
            send = rng.choice((self.call, self.receive))
            calls += send(tag, messages, rng.choice(USERS))
            total += count
        self.shell.settle()
        for call in calls:
            assert call.outcome is not None
            self.note(call.outcome)
        overlay = self.store.layers.active
        self.trace.append((overlay.size, overlay.moved, self.replica.applied))
        self.trace.append((sorted(overlay.fresh), self.store.applied_index))
        return total

    def disturb(self):
        """Change the state around the writes."""
        rng, replica, step = self.rng, self.replica, self.rng.randrange(16)
        if replica.alarms.any:
            for alarm in replica.alarms.members():
                clear = {"memberID": alarm.memberID, "alarm": alarm.alarm}
                self.admin(Tag.ALARM, r.AlarmRequest(action="DEACTIVATE", **clear))
        elif step == 0:
            kind = rng.choice(("NOSPACE", "CORRUPT"))
            self.admin(Tag.ALARM, r.AlarmRequest(action="ACTIVATE", alarm=kind))
        elif step == 1 and replica.auth.enabled:
            self.admin(Tag.AUTH_DISABLE, r.AuthDisableRequest())
        elif step == 1:
            self.admin(Tag.AUTH_ENABLE, r.AuthEnableRequest())
        elif step == 2:
            revision = self.requests.revision()
            self.admin(Tag.COMPACTION, r.CompactionRequest(revision=revision))
        elif step == 3:
            lease = rng.choice(LEASES)
            self.admin(Tag.LEASE_REVOKE, r.LeaseRevokeRequest(ID=lease))
            if rng.random() < 0.7:
                self.admin(Tag.LEASE_GRANT, r.LeaseGrantRequest(ID=lease, TTL=60))
        elif step < 8:
            self.toggle_flush()

    def toggle_flush(self):
        """Start a flush or finish it, so that writes also meet a frozen overlay."""
        job, self.flush_job = self.flush_job, None
        if job is None:
            self.flush_job = self.store.flushes.begin()
        else:
            job.run()
            self.store.flushes.end(job)

    def finish(self):
        if self.flush_job is not None:
            self.toggle_flush()
        assert not self.replica.stopped, self.replica.failure
        self.store.flushes.flush()
        self.trace.append(self.store.hash_kv())
        for keyspace in KEYSPACES:
            for pairs in self.store.layers.snapshot.scan(keyspace, b"", None):
                self.trace += pairs


def run(seed):
    """Return a member's trace, and how many requests it was sent and Python applied."""
    in_python = Counter()

    def begin(machine, tag, *rest, original=StateMachine._begin):
        outcome = original(machine, tag, *rest)
        in_python[tag in METHODS and not isinstance(outcome, ApiError)] += 1
        return outcome

    with (
        TemporaryDirectory() as path,
        closing(VirtualShell(Path(path))) as shell,
        mock.patch.object(StateMachine, "_begin", begin),
    ):
        member, count = Member(shell, random.Random(seed)), 0
        for _ in range(150 if seed else 15):
            count += member.write()
            member.disturb()
        member.finish()
        return member.trace, count, in_python[True]


def compare(seed):
    results = []
    logging.disable(logging.ERROR)
    try:
        for mode in (nullcontext, kernels.suspended):
            with mode():
                results.append(run(seed))
    finally:
        logging.disable(logging.NOTSET)
    (compiled, count, left), (python, _, succeeded) = results
    for ours, reference in zip(compiled, python, strict=True):
        assert ours == reference, (f"{ours}"[:300], f"{reference}"[:300])
    assert left < succeeded / 4, "the kernel declined too many requests"
    return count
