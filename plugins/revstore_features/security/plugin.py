"""Attaches the security log to a member."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from revstore_member.server.hookspecs import hookimpl

if TYPE_CHECKING:
    from revstore_member.replica.components import Component
    from revstore_member.replica.replica import Replica


@hookimpl
def attach_member(replica: Replica) -> Sequence[Component]:
    from revstore_features.security.security_log import SecurityLog

    return [SecurityLog(replica)]
