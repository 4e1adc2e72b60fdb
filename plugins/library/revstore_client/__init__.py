"""The clients returned by ``revstore.connect`` and ``revstore.aio.connect``.

A client has every ``Store`` method, plus methods to administer the cluster.
"""

from __future__ import annotations

from revstore.interfaces.channel import ChannelTls
from revstore_client.aio import AsyncClient, connect
from revstore_client.retry import OutcomeUnknown
from revstore_client.sync import Client
from revstore_client.sync import connect as connect_sync
from revstore_client.values import Alarm, AuthStatus, Member, Permission, Status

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
