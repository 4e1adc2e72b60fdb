"""Checks through DNS that a caller's certificate belongs to its address, as etcd does.

This is for callers that the member list does not account for, such as a leader that
joined while this member was down. Only such connections wait for the resolver.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import cast

from revstore.interfaces.plugin_tools import (
    get_logger,
    lookup,
    normalize_ip,
    reverse_lookup,
)
from revstore_net.name_and_crl_checks import (
    Certificate,
    address_error,
    dns_names,
    valid_for,
)

_log = get_logger(__name__)

CHECK_TIMEOUT_S = 3.0
"""Less than the caller's connect timeout, so that it gets the reason for a rejection."""
NAMES_MAX = 16
"""The number of a certificate's names that are looked up."""
CALLERS_MAX = 1024


class CallerNames:
    """The callers whose latest connection was confirmed by DNS."""

    def __init__(self, is_known: Callable[[Certificate, str], bool]) -> None:
        """``is_known`` tells whether a certificate and address need no lookup."""
        self.is_known = is_known
        self._confirmed: dict[tuple[str, ...], None] = {}

    def is_confirmed(self, certificate: Certificate, address: str) -> bool:
        """Return the result of the last ``check`` for this caller."""
        return _key(certificate, address) in self._confirmed

    async def check(self, certificate: Certificate, address: str) -> None:
        """Look up the certificate's names and the caller's address."""
        is_confirmed = await _matches_dns(certificate, _without_zone(address))
        self._confirmed.pop(_key(certificate, address), None)
        if is_confirmed:
            self._confirmed[_key(certificate, address)] = None
        if len(self._confirmed) > CALLERS_MAX:
            del self._confirmed[next(iter(self._confirmed))]


class CheckedConnection(asyncio.Protocol):
    """Holds a new connection until its names are checked, then hands it over."""

    def __init__(
        self, names: CallerNames, factory: Callable[[], asyncio.Protocol]
    ) -> None:
        self._names = names
        self._factory = factory
        self._early_data: list[bytes] = []
        self.check: asyncio.Task[None] | None = None
        """Set while the connection waits for the resolver."""
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        certificate = transport.get_extra_info("peercert") or {}
        peer = transport.get_extra_info("peername")
        if not isinstance(peer, tuple) or self._names.is_known(certificate, peer[0]):
            self._hand_over()
            return
        self._transport.pause_reading()
        self.check = asyncio.ensure_future(self._names.check(certificate, peer[0]))
        self.check.add_done_callback(self._on_checked)

    def data_received(self, data: bytes) -> None:
        self._early_data.append(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if self.check is not None:
            self.check.cancel()
            self.check = None

    def _on_checked(self, check: asyncio.Task[None]) -> None:
        if self.check is None:
            return
        self.check = None
        if check.cancelled() or self._transport.is_closing():
            self._transport.abort()
            return
        self._transport.resume_reading()
        self._hand_over()

    def _hand_over(self) -> None:
        protocol = self._factory()
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if self._early_data:
            protocol.data_received(b"".join(self._early_data))


class AddressCheckedConnection(CheckedConnection):
    """Closes a connection whose certificate does not belong to its address."""

    def __init__(self, factory: Callable[[], asyncio.Protocol]) -> None:
        super().__init__(CallerNames(_needs_no_lookup), factory)

    def _hand_over(self) -> None:
        certificate = self._transport.get_extra_info("peercert") or {}
        peer = self._transport.get_extra_info("peername")
        reason = isinstance(peer, tuple) and address_error(certificate, peer[:1])
        if reason and not self._names.is_confirmed(certificate, peer[0]):
            _log.warn(
                "rejected connection on metrics endpoint",
                peer=peer[0],
                reason=f"certificate rejected: {reason}; reissue it, or set "
                "metrics-skip-client-san-verification",
            )
            self._transport.abort()
        else:
            super()._hand_over()


def _needs_no_lookup(certificate: Certificate, address: str) -> bool:
    return not dns_names(certificate) or not address_error(certificate, [address])


async def _matches_dns(certificate: Certificate, address: str) -> bool:
    """Return True as soon as one lookup links the certificate to the address."""

    async def forward(name: str) -> bool:
        addresses = await asyncio.wrap_future(lookup(name))
        return address in map(_without_zone, addresses)

    async def reverse() -> bool:  # A wildcard cannot be looked up.
        names = await asyncio.wrap_future(reverse_lookup(address))
        return any(valid_for(certificate, name) for name in names)

    names = [name for name in dns_names(certificate) if not name.startswith("*")]
    lookups = (reverse(), *map(forward, names[:NAMES_MAX]))
    tasks = [asyncio.ensure_future(lookup) for lookup in lookups]
    try:
        async with asyncio.timeout(CHECK_TIMEOUT_S):
            pending = set(tasks)
            while pending:
                done, pending = await asyncio.wait(
                    pending, return_when=asyncio.FIRST_COMPLETED
                )
                if any(not task.exception() and task.result() for task in done):
                    return True
    except TimeoutError:
        pass
    finally:
        for task in tasks:
            if not task.cancel() and not task.cancelled():
                task.exception()  # Otherwise asyncio logs the failed lookup.
    return False


def _without_zone(address: str) -> str:
    return normalize_ip(address.partition("%")[0])


def _key(certificate: Certificate, address: str) -> tuple[str, ...]:
    return _without_zone(address), *dns_names(certificate)
