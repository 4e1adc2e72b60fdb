"""A member on a virtual clock that has policies or quotas, and calls to it."""

from revstore.errors import REFUSED_BY_POLICY, ApiError
from revstore.hookspecs import PolicyPlugin
from revstore.interfaces.policy import Policy, PrefixSize
from revstore.plugin.manager import PluginManager
from revstore.proto import rpc_pb2
from revstore_member.replica.mode import Mode
from revstore_member.replica.policies.quota_roles import QuotaRole
from revstore_member.replica.settings import PluginChoice
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.rows.records import decode_kv
from tests.support.members.featured import FeaturedMember
from tests.support.requests.ops import delete, nested, put, txn

NEVER = [rpc_pb2.Compare(key=b"absent", target="VERSION", version=1)]


class Rule(Policy):
    """Records the writes, and passes them to a function."""

    def __init__(self, decide=lambda write, store: None, prefixes=(b"",)):
        self.decide = decide
        self.prefixes = prefixes
        self.writes = []
        self.closes = 0

    def check(self, write, store):
        self.writes.append(write)
        return self.decide(write, store)

    def close(self):
        self.closes += 1


def manager(**policies):
    plugins = PluginManager({})
    for name, policy in policies.items():
        plugins.register(
            PolicyPlugin(
                name=name, summary="", factory=lambda _, p=policy: p, api_version=2
            )
        )
    return plugins


def quota_role(prefix, kind, amount):
    return rpc_pb2.AuthRoleAddRequest(name=QuotaRole.of(prefix, kind, amount).role)


def put_request(key, value=b""):
    return rpc_pb2.PutRequest(key=key, value=value)


def random_write(random):
    """Return a call's path and request. Some are invalid, or lack their lease."""

    def key():
        return random.choice([b"p/", b"p/q/", b"r/"]) + b"%d" % random.randrange(12)

    def op(depth):
        choice = random.random()
        if choice < 0.65:
            value = bytes(random.choice([0, 5, 40, 200]))
            return put(key(), value, lease=random.choice([0, 0, 1]))
        if choice < 0.85 or depth > 1:
            return delete(key(), key() if choice < 0.68 else b"")
        return nested(*branch(depth + 1), failure=branch(depth + 1), compare=compare())

    def branch(depth):
        return [op(depth) for _ in range(random.randrange(4))]

    def compare():
        return random.choice([[], NEVER])

    return random.choices(
        [
            ("KV/Txn", txn(*branch(0), failure=branch(0), compare=compare())),
            ("KV/Put", put(key(), bytes(random.randrange(150))).request_put),
            ("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=1, TTL=100)),
            ("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=1)),
        ],
        [10, 10, 2, 1],
    )[0]


def is_refusal(outcome):
    return isinstance(outcome, ApiError) and outcome.message.startswith(
        REFUSED_BY_POLICY
    )


def true_size(replica, prefix):
    rows = replica.store.range(RangeQuery(b"\0", b"\0")).kvs
    pairs = [pair for pair in map(decode_kv, rows) if pair.key.startswith(prefix)]
    return PrefixSize(len(pairs), sum(len(kv.key) + len(kv.value) for kv in pairs))


class PolicyMember(FeaturedMember):
    def start_with(self, policies={}, **settings):  # noqa: B006
        choices = tuple(map(PluginChoice, policies))
        settings = {"mode": Mode(uses_steps=True), **settings}
        plugins = manager(**policies)
        return self.start(lambda _: (), plugins=plugins, policies=choices, **settings)

    def set_quota(self, prefix, **amounts):
        for kind, amount in amounts.items():
            self.ok("Auth/RoleAdd", quota_role(prefix, kind, amount))

    def finish(self, *calls):
        """Return the outcomes. Time passes only if a call needs that."""
        for attempt in range(400):
            if all(call.outcome is not None for call in calls):
                return [call.outcome for call in calls]
            self.settle() if attempt % 4 < 3 else self.advance(0.1)
        raise AssertionError("a call has no outcome")

    def outcome(self, path, request, metadata=None):
        return self.finish(self.begin(path, request, metadata))[0]

    def begin_put(self, key, value=b"", **fields):
        return self.begin("KV/Put", rpc_pb2.PutRequest(key=key, value=value, **fields))

    def takes(self, key, value=b"", **fields):
        return _is_taken(*self.finish(self.begin_put(key, value, **fields)))

    def takes_txn(self, *success, **fields):
        request = rpc_pb2.TxnRequest(success=success, **fields)
        return _is_taken(self.outcome("KV/Txn", request))

    def takes_deletion(self, key, end=b""):
        request = rpc_pb2.DeleteRangeRequest(key=key, range_end=end)
        return _is_taken(self.outcome("KV/DeleteRange", request))

    def grant(self, lease, ttl_s=1000):
        self.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl_s))

    def procedure(self, path, request):
        """Return the error of a call to the lock or election service, if any."""
        stream = self.stream(path, request)
        for _ in range(8):
            self.settle()
        assert stream.closed
        return stream.error


def _is_taken(outcome):
    assert isinstance(outcome, bytes) or is_refusal(outcome), outcome
    return isinstance(outcome, bytes)
