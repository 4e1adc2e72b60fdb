"""The clients returned by ``revstore.connect`` and ``revstore.aio.connect``.

A client has every ``Store`` method, plus methods to administer the cluster.
"""

from __future__ import annotations

from revstore.client.aio import AsyncClient, connect
from revstore.client.retry import OutcomeUnknown
from revstore.client.sync import Client
from revstore.client.sync import connect as connect_sync
from revstore.client.values import Alarm, AuthStatus, Member, Permission, Status
from revstore.interfaces.channel import ChannelTls

__all__ = [
    "Alarm",
    "AsyncClient",
    "AuthStatus",
    "ChannelTls",
    "Client",
    "Member",
    "OutcomeUnknown",
    "Permission",
    "Status",
    "connect",
    "connect_sync",
]
