"""Probes each member: its status, its metrics and the time of a read."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass, field

from revstore import errors
from revstore.client import AsyncClient, Member, Status
from revstore.client.raw import RANGE, TLS_SCHEMES, CallOptions, preferred_urls
from revstore.errors import ApiError, RevstoreError, Unavailable
from revstore.proto import rpc_pb2
from revstore_commands.console.scrape import Metrics, Scraper

HTTP_SCHEMES = ("http:", "https:")


@dataclass
class Probe:
    """One member at one moment. It has either a status or an error."""

    member: Member
    url: str = ""
    status: Status | None = None
    error: RevstoreError | None = None
    metrics: Metrics | None = None
    read_s: float | None = None
    """The duration of a linearizable read."""
    at: float = field(default_factory=time.monotonic)


class Prober:
    """Finds the members and probes them all at once.

    It needs a client of its own, because it adds the members' advertised URLs to the
    endpoints. Behind a tunnel, those can lead to a different cluster.
    """

    def __init__(self, client: AsyncClient, scraper: Scraper, timeout_s: float) -> None:
        self._client = client.with_options(timeout_s=timeout_s)
        self._scraper = scraper
        self._timeout_s = timeout_s
        self._endpoints = client.endpoints
        self._members: tuple[Member, ...] = ()
        self._member_at: dict[str, int] = {}
        """The ID of the member that has responded at each of the given endpoints."""

    async def probe(self) -> list[Probe]:
        """Probe the members, or those last known if the cluster is down.

        Raises:
            RevstoreError: no endpoint has ever listed the members.
        """
        try:
            await self._discover()
        except RevstoreError:
            if not self._members:
                raise
        urls = {member: self._url_of(member) for member in self._members}
        wanted = [*self._endpoints, *filter(None, urls.values())]
        self._client.use_endpoints(dict.fromkeys(wanted))
        return await asyncio.gather(*(self._probe(*each) for each in urls.items()))

    async def _discover(self) -> None:
        """Ask new endpoints for their IDs, and any member for the list of members."""
        unknown = [url for url in self._endpoints if url not in self._member_at]
        statuses = await asyncio.gather(
            *map(self._client.maintenance.status, unknown), return_exceptions=True
        )
        for url, status in zip(unknown, statuses, strict=True):
            if isinstance(status, Status):
                self._member_at[url] = status.member_id
        # A linearizable list needs a quorum, and matters most when there is none.
        members = await self._client.cluster.members(linearizable=False)
        ids, known = {member.id for member in members}, self._member_at.values()
        if not known or not ids.isdisjoint(known):
            self._members = tuple(sorted(members, key=lambda m: (m.name, m.id)))
            self._member_at = {u: n for u, n in self._member_at.items() if n in ids}

    def _url_of(self, member: Member) -> str:
        for url, member_id in self._member_at.items():
            if member_id == member.id:
                return url
        urls = preferred_urls([member], self._endpoints)
        return urls[0] if urls else ""

    async def _probe(self, member: Member, url: str) -> Probe:
        try:
            if not url:
                raise Unavailable("the member has no usable client URL")
            status = await self._client.maintenance.status(url)
            if status.member_id != member.id:
                self._member_at.pop(url, None)
                raise Unavailable(f"a different member responds at {url}")
        except RevstoreError as error:
            return Probe(member, url, error=error)
        read_s = await self._time_read(url) if status.leader else None
        metrics = await self._scrape(member, url)
        return Probe(member, url, status, None, metrics, read_s)

    async def _time_read(self, url: str) -> float | None:
        """Read the key that 'endpoint health' reads."""
        request = rpc_pb2.RangeRequest(key=b"health", count_only=True)
        options = CallOptions(timeout_s=self._timeout_s)
        start = time.monotonic()
        try:
            await self._client.call_endpoint(url, RANGE, request, options)
        except RevstoreError as error:
            if not isinstance(error, ApiError) or error != errors.PERMISSION_DENIED:
                return None
        return time.monotonic() - start

    async def _scrape(self, member: Member, url: str) -> Metrics | None:
        if url.startswith("shared:"):
            return None  # Its member lists URLs on which it does not listen.
        schemes = "https:" if url.startswith(TLS_SCHEMES) else HTTP_SCHEMES
        urls = [each for each in (url, *member.client_urls) if each.startswith(schemes)]
        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeout_s):
                metrics = await self._scraper.scrape(urls[0]) if urls else None
                server = metrics.labels("etcd_server_id") if metrics else {}
                if server.get("server_id") == f"{member.id:x}":
                    return metrics
        return None
