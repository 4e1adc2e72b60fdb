"""A proxy for PostgreSQL that cuts connections and withholds replies."""

from __future__ import annotations

import asyncio
from asyncio import StreamReader, StreamWriter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

from revstore_conformance.transport.channel import Proxy
from revstore_library.client.loopthread import LoopThread
from revstore_postgres.temporary import LocalServer


class DatabaseProxy(Proxy):
    """Runs on its own thread; tests set its attributes from theirs."""

    def __init__(self, server: LocalServer, thread: LoopThread) -> None:
        super().__init__(server.url)
        self._thread = thread
        self._server_port = server.port
        self.is_frozen = False
        """While set, no data is forwarded, and connections stay open."""
        self.lose_reply_to = b""
        """Once a request contains this, its connection is cut instead of answered."""
        self.lost_replies = 0
        self._doomed: set[StreamWriter] = set()
        self.port = int(thread.run(self.open).rpartition(":")[2])
        self.url = server.url.replace(f":{server.port}/", f":{self.port}/")

    def cut_all(self) -> None:
        """Break all current connections."""
        self._thread.call_soon(self.cut)

    def redirect(self, server: LocalServer) -> None:
        """Send new connections to another server."""
        self._target, self._server_port = urlsplit(server.url), server.port

    async def forward(self, source: StreamReader, target: StreamWriter) -> None:
        is_request = target.get_extra_info("peername")[1] == self._server_port
        while data := await source.read(1 << 16):
            while self.is_frozen:  # noqa: ASYNC110 - set by another thread
                await asyncio.sleep(0.01)
            if is_request and self.lose_reply_to and self.lose_reply_to in data:
                self.lose_reply_to = b""
                self._doomed.add(target)
            if not is_request and any(w._reader is source for w in self._doomed):
                self.lost_replies += 1
                return
            target.write(data)
            await target.drain()


@contextmanager
def proxy_for(server: LocalServer) -> Iterator[DatabaseProxy]:
    with closing(LoopThread("database proxy")) as thread:
        proxy = DatabaseProxy(server, thread)
        try:
            yield proxy
        finally:
            thread.run(proxy.stop)
