"""A virtual cluster in which tests plant each kind of difference."""

from __future__ import annotations

from revstore.proto import rpc_pb2 as r
from revstore.proto.auth_pb2 import Permission, Role, User
from revstore_features.integrity.agreement import digests
from revstore_member.state.lease.apply import apply_grant
from tests.support.members.virtual_cluster import VirtualCluster

SLOW_TICKS = {"heartbeat_s": 1.0, "election_timeout_s": 10.0, "scrub_interval_s": 0}
READ, WRITE = Permission(key=b"a"), Permission(key=b"a", permType="WRITE")

NARROW, WIDE = (Permission(key=b"a", range_end=end) for end in (b"b", b"c"))


def put(replica, *values):
    for value in values:
        txn = replica.store.begin()
        txn.put(b"planted", value)
        txn.commit()


def grant(replica, lease, ttl):
    apply_grant(replica.store, replica.lessor, r.LeaseGrantRequest(ID=lease, TTL=ttl))


def user(replica, **fields):
    replica.auth.state.put_user(User(name=b"u", **fields))


def role(replica, *permissions):
    replica.auth.state.put_role(Role(name=b"r", keyPermission=permissions))


# For each kind: the aspect that differs, and a change to the odd member and the others.
KINDS = {
    "value": ("keys", lambda m, odd: put(m, b"%d" % odd)),
    "old value": ("history", lambda m, odd: put(m, b"%d" % odd, b"same")),
    "missing write": ("revision", lambda m, odd: odd or put(m, b"")),
    "extra write": ("revision", lambda m, odd: odd and put(m, b"")),
    "missing compaction": ("compaction", lambda m, odd: odd or m.store.compact(3)),
    "extra compaction": ("compaction", lambda m, odd: odd and m.store.compact(3)),
    "missing lease": ("leases", lambda m, odd: odd or grant(m, 1, 900)),
    "lease ID": ("leases", lambda m, odd: grant(m, 1 + odd, 900)),
    "lease TTL": ("leases", lambda m, odd: grant(m, 1, 900 + odd)),
    "extra user": ("users", lambda m, odd: odd and user(m)),
    "user's roles": ("users", lambda m, odd: user(m, roles=[f"{odd}"])),
    "password": ("passwords", lambda m, odd: user(m, password=b"%d" % odd)),
    "missing role": ("roles", lambda m, odd: odd or role(m)),
    "permission": ("roles", lambda m, odd: role(m, WRITE if odd else READ)),
    "range end": ("roles", lambda m, odd: role(m, WIDE if odd else NARROW)),
    "auth revision": ("auth-revision", lambda m, odd: odd and m.auth.state.bump()),
    "auth enabled": ("auth-enabled", lambda m, odd: m.auth.state.set_enabled(odd)),
}
HASHED_KINDS = list(KINDS)[:6]


class Trial(VirtualCluster):
    """A cluster at revision 3 that "a" leads. Its check has the default interval."""

    def __init__(self, path, **settings):
        super().__init__(path, **SLOW_TICKS | settings)
        self.elect("a")
        for key in (b"x", b"y"):
            self["a"].put(key)
        self.advance(1)

    def elect(self, name):
        self.settle()
        self[name].replica.consensus.campaign()
        self.advance(1)
        assert self.leaders() == [self[name]]

    def plant(self, kind, name):
        for member in self.up:
            KINDS[kind][1](member.replica, member.name == name)

    def make_old(self, *names):
        """Leave members with HashKV only, like a release before 0.5."""
        for name in names:
            del self[name].replica.calls._handlers[digests.DIGEST]
            self[name].digest_check.tick = lambda now: None

    def run(self, seconds, busy=False):
        """If ``busy``, the members apply an entry while any request is under way."""
        for _ in range(seconds):
            self.clock.time += 1
            for member in self.up:
                member.replica.tick()
            if busy and (calls := [sent for sent in self.wire if sent[2][0] == 0]):
                for sent in calls:
                    self.wire.remove(sent)
                self["a"].put(b"load")
                self.settle()
                self.wire += calls
            self.settle()

    def until(self, condition, seconds=30):
        """Like the base class's, in steps of this cluster's longer heartbeat."""
        self.settle()
        for _ in range(seconds):
            if condition():
                return
            self.run(1)
        assert condition()

    def reports(self):
        """Return the names that each running member reports."""
        names = {member.id: name for name, member in self.members.items()}
        odd = [m.digest_check.differences.odd_members for m in self.up]
        return ["".join(sorted(map(names.get, members))) for members in odd]

    def alarms(self):
        return [alarm.memberID for alarm in self["a"].replica.alarms.members()]
