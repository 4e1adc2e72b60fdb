"""Background lease renewal with failover; ``renewal_schedule`` decides the timing."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from revstore.common import logs
from revstore.errors import ApiError, RevstoreError, Unavailable
from revstore.interfaces.channel import UNAVAILABLE, ChannelStream
from revstore.proto import rpc_pb2
from revstore_library.client.caller import Caller, CallOptions
from revstore_library.client.claim_watch import wait_until_gone
from revstore_library.client.pool import cancel_all, wait_for_signal
from revstore_library.client.reconnecting_stream import ReconnectingStream, StreamTask
from revstore_library.client.renewal_schedule import LeaseTimes, RenewalSchedule
from revstore_library.client.watch import WatchStream
from revstore_library.store.aio.connection import AsyncRenewal
from revstore_library.store.known_leases import ENDED, KEY_DELETED, Claim
from revstore_library.store.methods import KEEP_ALIVE

LOG = logs.get(__name__)

SEND_TIMEOUT_S = 1.0
TIMED_OUT = "no member responded in time"


class LeaseRenewal(AsyncRenewal):
    """A lease that is renewed in the background.

    It must not reference the client, or the client could never be garbage-collected.
    """

    def __init__(self, renewer: LeaseRenewer, lease_id: int, times: LeaseTimes) -> None:
        self._renewer = renewer
        self._lease_id = lease_id
        self._times = times
        self._loss_reason = ""
        self._ended = asyncio.Event()

    @property
    def loss(self) -> str:
        # After a pause, the program may ask before the renewer has had a turn.
        is_overdue = self._renewer.clock() >= self._times.alive_until
        return self._loss_reason or (TIMED_OUT if is_overdue else "")

    @property
    def alive_at(self) -> float:
        return self._times.alive_at

    def guard(self, claim: Claim) -> None:
        self._renewer.guard(claim)

    def end(self, loss_reason: str) -> None:
        self._loss_reason = loss_reason
        self._ended.set()

    async def wait(self, timeout_s: float | None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._ended.wait()

    def stop(self) -> None:
        self._renewer.release(self._lease_id)


class LeaseRenewer(ReconnectingStream):
    """Renews all of a client's leases over one stream."""

    def __init__(
        self,
        caller: Caller,
        options: CallOptions,
        claims: WatchStream,
        *,
        outages_count: bool = True,
    ) -> None:
        """Unless ``outages_count``, a lease is lost only when the store says so."""
        super().__init__(KEEP_ALIVE, caller, options)
        self.clock = caller.clock
        self._claims = claims
        self._schedule = RenewalSchedule(outages_count)
        self._leases: dict[int, LeaseRenewal] = {}
        self._guards: dict[int, asyncio.Task[None]] = {}
        self._wake = asyncio.Event()

    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> LeaseRenewal:
        """Renew a lease until it is released or lost. Raises: ClosedError."""
        self._ensure_running(self._renew_loop, self._connect_loop)
        if lease_id not in self._leases:
            times = self._schedule.add(lease_id, ttl_s, alive_at)
            self._leases[lease_id] = LeaseRenewal(self, lease_id, times)
            self._wake.set()
        return self._leases[lease_id]

    def guard(self, claim: Claim) -> None:
        """Report a kept lease as lost once the claim's key is gone."""

        async def watch_key() -> None:
            await wait_until_gone(claim, self._caller, self._claims)
            self.release(lease_id, KEY_DELETED)

        lease_id = claim.lease_id
        if lease_id in self._leases and lease_id not in self._guards:
            task = self._guards[lease_id] = asyncio.create_task(watch_key())
            task.add_done_callback(lambda _: self._guards.pop(lease_id))

    def release(self, lease_id: int, reason: str = "") -> None:
        """Stop renewing a lease, and report it as lost if a reason is given."""
        if (lease := self._leases.pop(lease_id, None)) is not None:
            lease.end(reason)
        if (guard := self._guards.get(lease_id)) is not None:
            guard.cancel()
        self._schedule.remove(lease_id)
        self._wake.set()

    def _lose(self, lease_id: int, reason: str) -> None:
        if lease_id in self._leases and not self._closed:
            LOG.warn(f"lost the lease {lease_id:x}: {reason}")
        self.release(lease_id, reason)

    async def close(self) -> None:
        await super().close()
        await cancel_all(list(self._guards.values()))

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
                self._lose(lease_id, TIMED_OUT)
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
        lease = self._leases.get(response.ID)
        if response.TTL <= 0:
            self._lose(response.ID, ENDED)
        elif lease is not None and lease.loss:
            self._lose(response.ID, lease.loss)  # The program may have seen it already.
        else:
            self._schedule.handle_response(response.ID, response.TTL)
            self._wake.set()
        return True

    def _on_disconnect(self) -> None:
        self._schedule.handle_disconnect(self._caller.clock())
        self._wake.set()

    def _on_failure(self, error: RevstoreError) -> None:
        for lease_id in tuple(self._leases):
            self._lose(lease_id, str(error))


def _encode_request(lease_id: int) -> bytes:
    return rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
