"""etcd's database schema: its buckets and the encoding of their rows.

::

    key               the revision history, as in ``mvcc.history.changes_reader``
    meta              consistent_index, term, finishedCompactRev, scheduledCompactRev,
                      confState (JSON), storageVersion
    lease             ID (8, big endian) -> leasepb.Lease
    alarm             etcdserverpb.AlarmMember -> empty
    auth              authEnabled, authRevision
    authUsers         name -> authpb.User
    authRoles         name -> authpb.Role
    members           ID in hexadecimal -> JSON
    members_removed   ID in hexadecimal -> "removed"
    cluster           clusterVersion, downgrade (JSON); our own revstoreEtcdRules and
                      revstoreRecoveries
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import cast

from revstore.interfaces.backend import Pair
from revstore.types import ConfState
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState, member_context
from revstore_member.state.auth.state import AuthState
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.rows.recoveries_row import RECOVERIES_KEY
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import LEASE, decode_lease_prefix, log_key

KEY, META, LEASES, ALARM = b"key", b"meta", b"lease", b"alarm"
AUTH, USERS, ROLES = b"auth", b"authUsers", b"authRoles"
MEMBERS, REMOVED, CLUSTER = b"members", b"members_removed", b"cluster"

INDEX, TERM = b"consistent_index", b"term"
FINISHED, SCHEDULED = b"finishedCompactRev", b"scheduledCompactRev"
CONF_STATE, STORAGE_VERSION = b"confState", b"storageVersion"
ENABLED, REVISION = b"authEnabled", b"authRevision"
VERSION, DOWNGRADE = b"clusterVersion", b"downgrade"
ETCD_RULES = b"revstoreEtcdRules"
"""Present if later entries are applied by etcd's rules. etcd ignores this row."""
RECOVERIES = b"revstoreRecoveries"
"""The record of restores and forced recoveries, if any. etcd ignores this row too."""

CONF_STATE_LISTS = ("voters", "learners", "voters_outgoing", "learners_next")
SCHEMA_VERSION = "3.6.0"
"""Value of ``storageVersion``: the oldest etcd that can open the file. etcd 3.7 uses
the same schema and bumps this version itself."""


def system_buckets(view: StoreView) -> dict[bytes, list[Pair]]:
    """Return the sorted rows of every bucket but ``key``."""
    rows = cast("Store", view)  # Safe because we only read.
    cluster = ClusterState(rows)
    auth = AuthState(rows)
    buckets: dict[bytes, Iterable[Pair]] = {
        META: _meta(view.state, cluster.conf_state()),
        LEASES: (
            (_uint64(decode_lease_prefix(key)), row)
            for key, row in view.system.scan(LEASE)
        ),
        ALARM: ((alarm.SerializeToString(), b"") for alarm in Alarms(rows).members()),
        AUTH: [(ENABLED, bytes((auth.enabled,))), (REVISION, _uint64(auth.revision))],
        USERS: ((user.name, user.SerializeToString()) for user in auth.users.values()),
        ROLES: ((role.name, role.SerializeToString()) for role in auth.roles.values()),
        MEMBERS: (
            (b"%x" % member.ID, member_context(member)) for member in cluster.members()
        ),
        REMOVED: ((b"%x" % member, b"removed") for member in cluster.removed()),
        CLUSTER: [*_cluster(cluster, auth), *_recoveries(view)],
    }
    return {name: sorted(pairs) for name, pairs in buckets.items()}


def _uint64(value: int) -> bytes:
    """Encode as etcd does: big-endian, in two's complement if negative."""
    return (value & (1 << 64) - 1).to_bytes(8, "big")


def _meta(state: StoreState, conf: ConfState | None) -> list[Pair]:
    rows = [
        (INDEX, _uint64(state.applied_index)),
        (TERM, _uint64(state.applied_term)),
        (STORAGE_VERSION, SCHEMA_VERSION.encode()),
    ]
    if conf is not None:
        fields = {key: ids for key in CONF_STATE_LISTS if (ids := getattr(conf, key))}
        fields["auto_leave"] = conf.auto_leave
        rows.append((CONF_STATE, json.dumps(fields).encode()))
    if state.finished >= 0:
        rows.append((FINISHED, log_key(state.finished, 0, False)))
    if state.compact_revision >= 0:
        rows.append((SCHEDULED, log_key(state.compact_revision, 0, False)))
    return rows


def _recoveries(view: StoreView) -> list[Pair]:
    row = view.system.get(tables.CLUSTER, RECOVERIES_KEY)
    return [] if row is None else [(RECOVERIES, row)]


def _cluster(cluster: ClusterState, auth: AuthState) -> list[Pair]:
    rows: list[Pair] = []
    if not auth.is_legacy:
        rows.append((ETCD_RULES, b"\x01"))
    if version := cluster.version:
        rows.append((VERSION, version.encode()))
    if target := cluster.downgrade_target():
        fields = {"target-version": target, "enabled": True}
        rows.append((DOWNGRADE, json.dumps(fields).encode()))
    return rows
