"""The arguments of ``connect``, which a client keeps to connect in another process."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any

from revstore.interfaces.channel import ChannelOptions
from revstore.plugin.manager import PluginManager
from revstore_library.client.caller import Caller
from revstore_library.client.endpoints import channel_opener
from revstore_library.client.pool import OpenChannel, Pool


@dataclass
class DialSettings:
    user: str
    password: str = field(repr=False)
    channel: ChannelOptions
    transport: str | None
    plugins: PluginManager | None
    open_channel: OpenChannel | None

    def make_caller(self, urls: Sequence[str], random: Random) -> Caller:
        """Start connecting on the running loop; the caller's pool must be closed."""
        open_channel = self.open_channel or channel_opener(
            self.plugins or PluginManager(), self.channel, self.transport
        )
        pool = Pool(urls, open_channel, random)
        caller = Caller(pool, random, self.user, self.password)
        caller.cert_file = self.channel.tls.cert_file if self.channel.tls else ""
        return caller

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"plugins": None}  # Each process loads its own.
