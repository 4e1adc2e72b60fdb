"""The channel for ``shared://`` endpoints, which hides a change of the store's owner.

The next owner serves the same socket within moments. So this channel waits for it,
where the pool would back off for up to a second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from revstore import errors
from revstore.errors import ApiError, Code
from revstore.interfaces.channel import (
    NO_METADATA,
    Channel,
    ChannelOptions,
    ChannelStream,
    NotSent,
)
from revstore.interfaces.transport import Transport
from revstore_library.client.shared_files import SharedFiles
from revstore_library.store.methods import HEALTH

RECONNECT_S = 0.01


def was_refused(error: ApiError) -> bool:
    """Return whether a failed call has certainly not run.

    An owner stops its member only after its last connection has closed. So unlike a
    server, it answers STOPPED only to calls that it does not start.
    """
    return isinstance(error, NotSent) or error == errors.STOPPED


class OwnerChannel(Channel):
    """Wraps a channel to the socket. The caller limits the time for connecting."""

    def __init__(self, files: SharedFiles, transport: Transport) -> None:
        self._files = files
        self._inner = transport.open_channel(files.socket_url, ChannelOptions())
        self._is_closed = False

    async def connect(self) -> None:
        while not self._is_closed:
            with suppress(NotSent):
                return await self._inner.connect()
            await asyncio.sleep(RECONNECT_S)
        raise NotSent("the channel was closed")

    async def unary(
        self,
        path: str,
        message: bytes,
        metadata: Mapping[str, str] = NO_METADATA,
        timeout_s: float | None = None,
    ) -> bytes:
        may_have_run = False
        try:
            # A probe that waits ends as soon as a suspended owner resumes.
            async with asyncio.timeout(None if path == HEALTH.path else timeout_s):
                while True:
                    await self.connect()
                    may_have_run = True
                    try:
                        return await self._inner.unary(path, message, metadata)
                    except ApiError as error:
                        if not was_refused(error):
                            raise
                    may_have_run = False
        except TimeoutError:
            reason = self._files.describe_silence()
        if may_have_run:
            raise ApiError(Code.DEADLINE_EXCEEDED, reason)
        raise NotSent(reason)

    async def server_stream(
        self, path: str, message: bytes, metadata: Mapping[str, str] = NO_METADATA
    ) -> ChannelStream:
        await self.connect()
        return await self._inner.server_stream(path, message, metadata)

    async def bidi_stream(
        self, path: str, metadata: Mapping[str, str] = NO_METADATA
    ) -> ChannelStream:
        await self.connect()
        return await self._inner.bidi_stream(path, metadata)

    async def close(self) -> None:
        self._is_closed = True
        await self._inner.close()
