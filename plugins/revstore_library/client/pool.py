"""A channel to each endpoint, with health probes scheduled by ``balancer``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from random import Random
from typing import Any

from revstore.common.fork import guard_forks, make_immortal, notice_fork
from revstore.errors import ApiError, ClosedError, Unavailable, UsageError
from revstore.interfaces.channel import Channel
from revstore_library.client.balancer import Balancer, Health
from revstore_library.client.outage_log import OutageLog
from revstore_library.client.retry import health_after_call, health_after_probe
from revstore_library.client.shared_files import SHARED_SCHEME, SharedFiles
from revstore_library.store.methods import HEALTH

OpenChannel = Callable[[str], Channel]

PROBE_TIMEOUT_S = 2.0
CLOSED = "the client is closed"
FORKED = "this watch or call began before a fork; start a new one in the child"
OTHER_LOOP = (
    "the client belongs to another event loop; open one on each loop, or use "
    "revstore.connect"
)


class Pool:
    """One channel for each endpoint; must be closed."""

    def __init__(
        self, urls: Sequence[str], open_channel: OpenChannel, random: Random
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self._forked = self._closed = False
        self.on_down: list[Callable[[str], None]] = []
        """Called with an endpoint's URL when it goes down."""
        self._balancer = Balancer(urls, self.loop.time(), random)
        self._open_channel = open_channel
        self._channels = {url: open_channel(url) for url in urls}
        self._closing: set[asyncio.Task[None]] = set()
        self._probes: set[asyncio.Task[None]] = set()
        self._failures: dict[str, str] = {}
        self._log = OutageLog()
        self._endpoint_up = asyncio.Event()
        self._reschedule = asyncio.Event()
        self._spawn(self._probes, self._probe_loop())
        guard_forks(self)

    @property
    def forked(self) -> bool:
        """True in a child process that inherited this object."""
        if not self._forked:  # A destructor may ask after the globals are gone.
            notice_fork()
        return self._forked

    @property
    def urls(self) -> tuple[str, ...]:
        return self._balancer.urls

    def with_urls(self, urls: Sequence[str]) -> Pool:
        """Return a separate pool with the same options, which must be closed."""
        return Pool(urls, self._open_channel, Random(0))

    def check(self) -> None:
        """Raise if the pool is closed, or belongs to another process or event loop."""
        if self.forked:
            raise Unavailable(FORKED)
        if self._closed:
            raise ClosedError(CLOSED)
        if asyncio.get_running_loop() is not self.loop:
            raise UsageError(OTHER_LOOP)

    def after_fork_in_child(self) -> None:
        """Reject further use: the sockets and selector are shared with the parent."""
        self._forked = True
        make_immortal(self)

    def channel(self, url: str) -> Channel:
        self.check()
        channel = self._channels.get(url)
        if channel is None:
            raise Unavailable(f"{url} is no longer an endpoint of this client")
        return channel

    async def pick(self, avoid: Collection[str], deadline: float | None) -> str:
        """Return the next endpoint, waiting while all are down. Raises: Unavailable."""
        while True:
            self.check()
            if (url := self._balancer.pick(avoid)) is not None:
                return url
            if not await wait_for_signal(self._endpoint_up, deadline):
                raise Unavailable(self.describe_failures())

    def describe_failures(self) -> str:
        """Return a one-line summary of why each endpoint is down."""
        if self.urls and self.urls[0].startswith(SHARED_SCHEME):
            return SharedFiles.from_endpoint(self.urls[0]).describe_silence()
        parts = []
        for url in self.urls:
            failure = self._failures.get(url, "no response yet")
            parts.append(f"{url}: {failure.removeprefix(f'cannot connect to {url}: ')}")
        return f"no endpoint can be reached ({'; '.join(parts)})"

    def report(self, url: str, error: ApiError) -> None:
        """Record a failed call."""
        health = health_after_call(error)
        if health is Health.DOWN:
            self._failures[url] = error.message
        if health is not None:
            self._update(self._balancer.record_failure, url, health)

    def replace(self, urls: Sequence[str]) -> None:
        """Replace the endpoints, closing the channels that are no longer needed."""
        # First, so that a URL that is rejected leaves the endpoints as they were.
        new_urls = [url for url in urls if url not in self._channels]
        self._channels |= {url: self._open_channel(url) for url in new_urls}
        for url in self._channels.keys() - set(urls):
            self._spawn(self._closing, self._channels.pop(url).close())
        self._balancer.replace(urls, self.loop.time())
        self._reschedule.set()

    async def close(self) -> None:
        self._closed = True
        self._endpoint_up.set()
        await cancel_all(self._probes)
        await asyncio.gather(*self._closing, return_exceptions=True)
        for channel in self._channels.values():
            await channel.close()

    def _spawn(
        self, tasks: set[asyncio.Task[None]], work: Coroutine[Any, Any, None]
    ) -> None:
        task = self.loop.create_task(work)
        tasks.add(task)
        task.add_done_callback(tasks.discard)

    async def _probe_loop(self) -> None:
        while True:
            for url in self._balancer.begin_probes(self.loop.time()):
                self._spawn(self._probes, self._probe(url))
            await wait_for_signal(self._reschedule, self._balancer.next_probe())

    async def _probe(self, url: str) -> None:
        health = Health.DOWN
        is_cancelled = False
        try:
            if (channel := self._channels.get(url)) is not None:
                await channel.connect()
                metadata = {"hasleader": "true"}
                body = await channel.unary(HEALTH.path, b"", metadata, PROBE_TIMEOUT_S)
                response = HEALTH.response.FromString(body)
                is_serving = response.status != response.NOT_SERVING
                health = Health.HEALTHY if is_serving else Health.DEGRADED
        except ApiError as error:
            health = health_after_probe(error)
            if health is Health.DOWN:
                self._failures[url] = error.message
        except asyncio.CancelledError:
            is_cancelled = True  # The program is ending, which is no outage.
            raise
        finally:
            if not is_cancelled:
                self._update(self._balancer.finish_probe, url, health)
            if health is not Health.DOWN:
                self._endpoint_up.set()

    def _update(
        self, record: Callable[[str, Health, float], None], url: str, health: Health
    ) -> None:
        before = self._balancer.health(url)
        record(url, health, self.loop.time())
        self._reschedule.set()
        self._log_change(url, before)
        if before is not Health.DOWN and health is Health.DOWN:
            for callback in tuple(self.on_down):
                callback(url)

    def _log_change(self, url: str, before: Health) -> None:
        # A shared store changes its owner as a matter of course.
        if self._closed or url.startswith(SHARED_SCHEME):
            return
        health = self._balancer.health(url)
        if health > before:
            self._log.note_better(url, health)
        elif health < before:
            best = max(map(self._balancer.health, self.urls))
            self._log.note_worse(url, health, best, self.describe_failures())


async def wait_for_signal(event: asyncio.Event, deadline: float | None) -> bool:
    """Clear an event and wait for it to be set again; return False on timeout."""
    event.clear()
    with suppress(TimeoutError):
        async with asyncio.timeout_at(deadline):
            return await event.wait()
    return False


async def cancel_all(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel tasks and wait for them to finish."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
