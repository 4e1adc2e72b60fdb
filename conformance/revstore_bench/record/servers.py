"""Records a running server in the best way that it and the user's rights allow."""

from __future__ import annotations

import asyncio
from time import monotonic

from revstore.client import AsyncClient, connect
from revstore.errors import ApiError, RevstoreError, Unavailable, UsageError
from revstore.interfaces.channel import ChannelTls
from revstore_bench.record import members
from revstore_bench.record.estimate import KEYS, estimate
from revstore_bench.record.glimpse import Glimpse, take_glimpse
from revstore_bench.record.observation import Observation
from revstore_bench.record.scrape import read_metrics
from revstore_commands.ctl.queries.each_member import ActivityUnsupported

CONNECT_TIMEOUT_S = 2.0
GLIMPSE_SHARE = 0.25
"""The watch may take this much of the time. Its traffic must not show in the metrics."""


async def observe_server(
    endpoint: str,
    seconds: float,
    tls: ChannelTls | None = None,
    user: str = "",
    password: str = "",
) -> Observation:
    """Observe a member of revstore or etcd, given its client or metrics URL.

    Raises:
        UsageError: it has no metrics, or has restarted.
        RevstoreError: the login has failed.
    """
    url = endpoint.rstrip("/").removesuffix("/metrics")
    if "://" not in url:
        url = f"{'http' if tls is None else 'https'}://{url}"
    glimpse = Glimpse()
    remark = "This URL serves no calls to this client, so only metrics were read."
    if client := await _try_connect(url, tls, user, password):
        async with client:
            try:
                return await members.observe_members(client, seconds)
            except ActivityUnsupported:
                remark = "This URL offers no samples of calls, so they are estimated."
            except ApiError:
                remark = "Calls are estimated, because only root may sample them."
            started_at = monotonic()
            glimpse = await _try_glimpse(client, url, tls, seconds * GLIMPSE_SHARE)
            seconds -= min(monotonic() - started_at, seconds * GLIMPSE_SHARE)
    before = read_metrics(url, tls)
    await members.pause(seconds)
    seen = estimate(before, read_metrics(url, tls), glimpse)
    seen.notes.insert(0, remark)
    return seen


async def _try_connect(
    url: str, tls: ChannelTls | None, user: str, password: str
) -> AsyncClient | None:
    """Return None for a URL that may still have metrics, unless a login was given."""
    try:
        return await connect(
            url,
            user=user,
            password=password,
            tls=tls,
            connect_timeout_s=CONNECT_TIMEOUT_S,
        )
    except (Unavailable, UsageError):
        if user or not url.startswith(("http://", "https://")):
            raise
        return None


async def _try_glimpse(
    client: AsyncClient, url: str, tls: ChannelTls | None, seconds: float
) -> Glimpse:
    metrics = await asyncio.to_thread(read_metrics, url, tls)
    try:
        return await take_glimpse(client, int(metrics[KEYS]), seconds)
    except RevstoreError:  # The estimate notes that no value was read.
        return Glimpse()
