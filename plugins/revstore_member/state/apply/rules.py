"""Switches between etcd's rules for applying entries and the legacy rules.

The legacy rules apply a few entries differently from etcd (docs/design/apply-rules.md).
Logs and archives that were written under them must replay as they were acknowledged, on
every member alike. So the rules in force are replicated state: ``AuthState.is_legacy``.

Only an *announcement*, the entry in which a member publishes its attributes, changes
them. etcd accepts that entry, and skips our extra field in it.
"""

from __future__ import annotations

from revstore.common import logs
from revstore.proto import tags
from revstore.proto.membership_pb2 import ClusterMemberAttrSetRequest as Announcement
from revstore_member.state.auth.state import FIRST_REVISION
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.mvcc.store import Store

LOG = logs.get(__name__)


def is_from_etcd(entry: bytes) -> bool:
    """Return whether etcd has written an announcement, or an entry about users or roles.

    etcd writes an entry's fields in the order of their numbers, which puts the header
    before these requests. revstore always writes the header last.
    """
    return entry.startswith(tags.ENTRY_HEADER)


def mark_author(announcement: Announcement, entry: bytes) -> None:
    """Tell etcd's announcements from a legacy member's, since neither has our field."""
    if is_from_etcd(entry):
        announcement.rules = Announcement.ETCD_IF_NEW


def is_new(store: Store, auth: AuthStore) -> bool:
    """Return whether no key, user or role has ever been written."""
    return store.revision == 1 and auth.revision == FIRST_REVISION


def apply_rules(store: Store, auth: AuthStore, announcement: Announcement) -> None:
    """Put an announcement's rules in force for the entries after it."""
    if announcement.rules == Announcement.UNCHANGED:
        return
    # In a new store, etcd has founded the cluster. Later, an etcd member may have
    # restarted beside a legacy one, which went on with its own rules.
    if announcement.rules == Announcement.ETCD_IF_NEW and not is_new(store, auth):
        return
    is_legacy = announcement.rules == Announcement.LEGACY
    if is_legacy != auth.is_legacy:
        if announcement.rules == Announcement.ETCD_SORTED:
            # Under etcd's rules, the order decides what a grant replaces. A legacy member
            # has etcd's order or its own, depending on how it joined.
            auth.sort_permissions()
        auth.set_legacy(is_legacy)
        LOG.info("switched the apply rules", rules="legacy" if is_legacy else "etcd")
