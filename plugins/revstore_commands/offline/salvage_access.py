"""Keeps authentication on in a salvaged store whose users or roles may be lost.

``revstore check --salvage`` builds a new store from what is readable of a damaged one. A
lost row looks like authentication that was never enabled, which would open the data to
everyone. So in doubt, authentication is enabled.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence

from revstore.interfaces.backend import Backend
from revstore.proto.auth_pb2 import User
from revstore_commands.offline.replay import apply_entry, make_machine
from revstore_member.backup import schema
from revstore_member.backup.readable import ReadableBackup
from revstore_member.state.auth import passwords
from revstore_member.state.auth.permissions import ROOT
from revstore_member.state.auth.state import AuthState
from revstore_member.state.mvcc.store import Store


def has_damaged_auth(backup: ReadableBackup) -> bool:
    """Return whether a backup may have lost a user, a role or the auth switch."""
    buckets = (schema.AUTH, schema.USERS, schema.ROLES)
    known = len(backup.problems)
    if known and not set(buckets) <= set(backup.buckets):
        return True
    # Reading a bucket adds its damage to ``backup.problems``.
    for bucket in buckets:
        for _ in backup.rows(bucket):
            pass
    return len(backup.problems) > known


def load_with_auth(
    load: Callable[[Backend], Store],
    requests: Sequence[bytes],
    losses: list[str],
    backend: Backend,
) -> Store:
    """Load a store and enable authentication, with a root user who can log in.

    ``requests`` are the log entries to replay. A new root password goes to ``losses``,
    which is shown to the user.
    """
    store = load(backend)
    # Apply the requests first: they may be anonymous, and would then be rejected.
    machine = make_machine(store)
    for data in requests:
        apply_entry(machine, data)
    auth = AuthState(store)
    loss = "users or roles may be lost, so authentication is enabled"
    if ROOT not in auth.users or ROOT not in auth.users[ROOT].roles:
        password = secrets.token_hex(16)
        hashed = passwords.hash_password(password, passwords.COST_DEFAULT)
        auth.put_user(User(name=ROOT.encode(), password=hashed, roles=[ROOT]))
        auth.bump()
        loss += f"; log in with --user {ROOT}:{password}, and change that password"
    auth.set_enabled(True)
    losses.append(loss)
    return store
