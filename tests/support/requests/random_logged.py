"""Random requests of every kind that reaches the log, valid and odd.

Names come from small sets, so that requests collide. Two kinds are left out, because
they crash etcd itself: an unknown alarm action, and a put after a deletion of its key
in one transaction. Nothing locks root out.
"""

from revstore.proto import rpc_pb2 as rpc
from revstore.proto.auth_pb2 import Permission
from revstore_member.state.apply.requests import request_name
from revstore_member.state.auth.passwords import hash_password, to_wire
from revstore_member.state.requests import Tag

PASSWORD = "pw"
USERS = ("ann", "bob", "cy", "d\u00e9")
ROLES = ("r1", "r2", "r3")
KEYS = (b"\0", b"a", b"a\0", b"a1", b"b", b"b1", b"c", b"c1", b"d", b"e", b"\xff")
LEASES = (1, 2, 3, 4, 5, -1, 2**63 - 1)
HASH = to_wire(hash_password(PASSWORD, 4))
ODD_HASHES = ("", "AAAA", "AB==", "AAAA====", "AAA", "!", f"{HASH[:8]}\r\n{HASH[8:]}")
TAGS = {request_name(tag): tag for tag in Tag}
"""The tag of each request that is logged as it is, by the name of its class."""

WEIGHTS = {
    "KV/Put": 200,
    "KV/Txn": 280,
    "KV/DeleteRange": 50,
    "KV/Range": 10,
    "KV/Compact": 10,
    "Lease/LeaseGrant": 80,
    "Lease/LeaseRevoke": 50,
    "Lease/LeaseTimeToLive": 3,
    "Lease/LeaseLeases": 3,
    "Maintenance/Alarm": 8,
    "Auth/AuthEnable": 8,
    "Auth/AuthDisable": 1,
    "Auth/AuthStatus": 2,
    "Auth/Authenticate": 4,
    "Auth/UserAdd": 10,
    "Auth/UserDelete": 2,
    "Auth/UserChangePassword": 8,
    "Auth/UserGrantRole": 14,
    "Auth/UserRevokeRole": 6,
    "Auth/UserGet": 2,
    "Auth/UserList": 2,
    "Auth/RoleAdd": 8,
    "Auth/RoleDelete": 2,
    "Auth/RoleGrantPermission": 50,
    "Auth/RoleRevokePermission": 15,
    "Auth/RoleGet": 2,
    "Auth/RoleList": 2,
}


def message_types(path):
    """Return the request and response classes of ``Service/Method``."""
    service, _, name = path.partition("/")
    method = rpc.DESCRIPTOR.services_by_name[service].methods_by_name[name]
    return getattr(rpc, method.input_type.name), getattr(rpc, method.output_type.name)


class Requests:
    """A source of requests. Keep ``revision`` near the store's."""

    def __init__(self, random):
        self.random = random
        self.revision = 1

    def next(self):
        """Return a method's path, its request, and the user who sends it, or ""."""
        (path,) = self.random.choices(list(WEIGHTS), list(WEIGHTS.values()))
        needs_root = path.startswith(("Auth", "Maintenance", "KV/Compact"))
        is_root = self.chance(0.9 if needs_root else 0.3)
        user = "root" if is_root else self.usually(USERS, [""])
        fields = self._fields(path.partition("/")[2])
        return path, message_types(path)[0](**fields), user

    def chance(self, probability):
        return self.random.random() < probability

    def usually(self, usual, odd, odd_share=0.1):
        return self.random.choice(odd if self.chance(odd_share) else usual)

    def _fields(self, method):
        user = self.usually(USERS, ["", "nobody\0"])
        role = self.usually(ROLES, ["", "root"])
        makers = {
            "Put": self._put,
            "Txn": lambda: self._txn(0, []),
            "DeleteRange": self._delete,
            "Range": self._range,
            "Compact": lambda: {"revision": self._revision()},
            "LeaseGrant": self._grant,
            "LeaseRevoke": lambda: {"ID": self.usually(LEASES, [0])},
            "LeaseTimeToLive": lambda: {"ID": self.usually(LEASES, [0]), "keys": True},
            "Alarm": self._alarm,
            "Authenticate": lambda: {"name": user, "password": PASSWORD},
            "UserAdd": lambda: self._new_user(user),
            "UserDelete": lambda: {"name": user},
            "UserChangePassword": lambda: {"name": user, **self._password()},
            "UserGrantRole": lambda: {"user": user, "role": role},
            "UserRevokeRole": lambda: {"name": user, "role": role},
            "UserGet": lambda: {"name": user},
            "RoleAdd": lambda: {"name": role},
            "RoleDelete": lambda: {"role": self.usually(ROLES, [""])},
            "RoleGrantPermission": lambda: {"name": role, "perm": self._permission()},
            "RoleRevokePermission": lambda: {"role": role, **self.span(0.7)},
            "RoleGet": lambda: {"role": role},
        }
        return makers.get(method, dict)()

    def _key(self):
        return self.usually(KEYS, [b"", b"b" * 700], 0.01)

    def span(self, range_share):
        """Return a key, or a range that may be open, empty or inverted."""
        return {"key": self._key(), "range_end": self.usually([b""], KEYS, range_share)}

    def _revision(self):
        recent = self.revision - self.random.randrange(30)
        return self.usually([recent], [0, -1, -2, 1, 2**62], 0.3)

    def _put(self):
        ignore_value, ignore_lease = self.chance(0.05), self.chance(0.05)
        has_value = self.chance(0.05 if ignore_value else 0.9)
        return {
            "key": self._key(),
            "value": self.random.randbytes(has_value),
            "lease": self.usually([0], LEASES, 0.05 if ignore_lease else 0.25),
            "prev_kv": self.chance(0.2),
            "ignore_value": ignore_value,
            "ignore_lease": ignore_lease,
        }

    def _delete(self):
        return {**self.span(0.4), "prev_kv": self.chance(0.2)}

    def _range(self):
        return {
            **self.span(0.6),
            "revision": self.usually([0], [self._revision()], 0.3),
            "limit": self.usually([0, 1], [-1, 2**63 - 1]),
            "sort_order": self.usually(range(3), [7], 0.01),
            "sort_target": self.usually(range(5), [-1], 0.01),
            "keys_only": self.chance(0.2),
        }

    def _compare(self):
        operands = [
            {"version": self.random.randrange(-1, 3)},
            {"create_revision": self._revision()},
            {"mod_revision": self._revision()},
            {"value": self.random.randbytes(self.chance(0.8))},
            {"lease": self.usually([0], LEASES, 0.5)},
        ]
        target = self.random.randrange(len(operands))
        return {
            **self.span(0.3),
            **self.usually([operands[target]], [*operands, {}]),
            "target": self.usually([target], [-1, 9], 0.03),
            "result": self.usually(range(4), [-1, 9], 0.03),
        }

    def _txn(self, depth, deleted):
        counts = [self.random.randrange(limit) for limit in (3, 4, 3)]
        return {
            "compare": [self._compare() for _ in range(counts[0])],
            "success": [self._op(depth, deleted) for _ in range(counts[1])],
            "failure": [self._op(depth, deleted) for _ in range(counts[2])],
        }

    def _op(self, depth, deleted):
        if self.chance(0.003):
            return {}
        if depth < 3 and self.chance(0.12):
            return {"request_txn": self._txn(depth + 1, deleted)}
        if self.chance(0.2):
            deleted.append(self._delete())
            return {"request_delete_range": deleted[-1]}
        put = self._put()
        if self.chance(0.3) or any(span["key"] <= put["key"] for span in deleted):
            return {"request_range": self._range()}
        return {"request_put": put}

    def _grant(self):
        odd_ttls = [-1, 0, 1, 9_000_000_000, 9_000_000_001]
        return {
            "ID": self.usually(LEASES, [0], 0.02),
            "TTL": self.usually([600, 3600], odd_ttls, 0.3),
        }

    def _alarm(self):
        return {
            "action": self.random.randrange(3),
            "memberID": self.random.choice([0, 2**64 - 1]),
            "alarm": self.random.choice([0, 1, 1, 2, 7, -1]),
        }

    def _new_user(self, name):
        options = self.usually([None], [{}, {"no_password": True}])
        return {"name": name, "options": options, **self._password()}

    def _password(self):
        usual = [{"password": PASSWORD}, {"hashedPassword": HASH}]
        odd = [{"password": "x" * 73}, *({"hashedPassword": h} for h in ODD_HASHES)]
        return self.usually(usual, odd, 0.35)

    def _permission(self):
        kind = self.usually([0, 1, 2, 2], [7, -1])
        return self.usually([Permission(permType=kind, **self.span(0.7))], [None], 0.02)
