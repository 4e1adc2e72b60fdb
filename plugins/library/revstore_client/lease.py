"""Background lease renewal with failover; ``renewal_schedule`` decides the timing."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from revstore.errors import ApiError, RevstoreError, Unavailable
from revstore.interfaces.channel import UNAVAILABLE, ChannelStream
from revstore.proto import rpc_pb2
from revstore_client.caller import Caller, CallOptions
from revstore_client.pool import wait_for_signal
from revstore_client.reconnecting_stream import ReconnectingStream, StreamTask
from revstore_client.renewal_schedule import RenewalSchedule
from revstore_library.aio.connection import AsyncRenewal
from revstore_library.methods import KEEP_ALIVE

SEND_TIMEOUT_S = 1.0


class LeaseRenewal(AsyncRenewal):
    """A lease that is renewed in the background.

    It must not reference the client, or the client could never be garbage-collected.
    """

    def __init__(self, renewer: LeaseRenewer, lease_id: int) -> None:
        self._stop = partial(renewer.release, lease_id)
        self._loss_reason = ""
        self._lost = asyncio.Event()

    @property
    def loss(self) -> str:
        return self._loss_reason

    def mark_lost(self, reason: str) -> None:
        self._loss_reason = reason
        self._lost.set()

    async def wait(self, timeout_s: float | None) -> str:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._lost.wait()
        return self._loss_reason

    def stop(self) -> None:
        self._stop()


class LeaseRenewer(ReconnectingStream):
    """Renews all of a client's leases over one stream."""

    def __init__(
        self, caller: Caller, options: CallOptions, *, outages_count: bool = True
    ) -> None:
        """Unless ``outages_count``, a lease is lost only when the store says so."""
        super().__init__(KEEP_ALIVE, caller, options)
        self._schedule = RenewalSchedule(outages_count)
        self._leases: dict[int, LeaseRenewal] = {}
        self._wake = asyncio.Event()

    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> LeaseRenewal:
        """Renew a lease until it is released or lost. Raises: ClosedError."""
        self._ensure_running(self._renew_loop, self._connect_loop)
        if lease_id not in self._leases:
            self._leases[lease_id] = LeaseRenewal(self, lease_id)
            self._schedule.add(lease_id, ttl_s, alive_at)
            self._wake.set()
        return self._leases[lease_id]

    def release(self, lease_id: int, reason: str = "") -> None:
        """Stop renewing a lease, and report it as lost if a reason is given."""
        lease = self._leases.pop(lease_id, None)
        if lease is not None and reason:
            lease.mark_lost(reason)
        self._schedule.remove(lease_id)
        self._wake.set()

    async def renew_once(self, lease_id: int, options: CallOptions) -> int:
        """Return the renewed TTL, or 0 if expired. Raises: ApiError, Unavailable."""
        attempts = 0
        with suppress(TimeoutError):
            async with asyncio.timeout(options.timeout_s):
                while (response := await self._try_renew(lease_id)) is None:
                    attempts += 1
                    await self._caller.back_off(attempts)
            return rpc_pb2.LeaseKeepAliveResponse.FromString(response).TTL
        failures = self._caller.pool.describe_failures()
        raise Unavailable(f"timed out renewing lease {lease_id:x}; {failures}")

    async def _try_renew(self, lease_id: int) -> bytes | None:
        """Renew over a new stream; return None if the caller should retry."""
        url, token = "", self._caller.token
        try:
            url, stream, token = await self._open()
            try:
                await stream.send(_encode_request(lease_id))
                return await stream.receive()
            finally:
                await stream.cancel()
        except ApiError as error:
            await self._caller.recover_stream(url, error, token)
            return None

    async def _renew_loop(self) -> None:
        # A forked child may run its parent's loop.
        while self._leases and not self._caller.pool.forked:
            now = self._caller.clock()
            for lease_id in self._schedule.expired(now):
                self.release(lease_id, "no member responded in time")
            if self._current is not None:
                if self._schedule.is_response_overdue(now):
                    self._disconnect(ApiError(UNAVAILABLE, "lease renewal timed out"))
                else:
                    await self._send(self._current.stream, self._schedule.take_due(now))
            deadline = self._schedule.next_deadline(connected=self._current is not None)
            await wait_for_signal(self._wake, deadline)
        self._disconnect(None)

    async def _send(self, stream: ChannelStream, lease_ids: list[int]) -> None:
        try:
            async with asyncio.timeout(SEND_TIMEOUT_S):
                for lease_id in lease_ids:
                    await stream.send(_encode_request(lease_id))
        except TimeoutError:
            self._disconnect(ApiError(UNAVAILABLE, "timed out sending a renewal"))
        except ApiError as error:
            self._disconnect(error)

    def _is_needed(self) -> bool:
        return bool(self._leases)

    def _on_connect(self, stream: ChannelStream) -> Sequence[StreamTask]:
        self._wake.set()
        return ()

    def _on_message(self, message: bytes) -> bool:
        response = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
        if response.TTL > 0:
            self._schedule.handle_response(response.ID, response.TTL)
            self._wake.set()
        else:
            self.release(response.ID, "it expired or was revoked")
        return True

    def _on_disconnect(self) -> None:
        self._schedule.handle_disconnect(self._caller.clock())
        self._wake.set()

    def _on_failure(self, error: RevstoreError) -> None:
        for lease_id in tuple(self._leases):
            self.release(lease_id, str(error))


def _encode_request(lease_id: int) -> bytes:
    return rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
