"""The transport suite."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from revstore.errors import ApiError, TransportError
from revstore_conformance.harness import (
    Check,
    collect_checks,
)
from revstore_conformance.transport import (
    channel,
    client_calls,
    client_endurance,
    client_limits,
    client_recovery,
    client_resources,
    client_schedules,
    client_silence,
    client_tls,
    clients,
    declarations,
    hosts,
    http_ports,
    in_members,
    members,
    peer_endurance,
    peer_limits,
    peer_links,
    peer_resources,
    peer_schedules,
    peer_silence,
    peer_streams,
    peer_tls,
    peers,
    server,
)
from revstore_conformance.transport.context import CheckContext
from revstore_conformance.transport.harness import TransportHarness

CHANNEL_CHECKS = collect_checks(channel)
CLIENT_CHECKS = collect_checks(
    client_calls,
    client_limits,
    client_silence,
    client_recovery,
    client_resources,
    client_tls,
    client_endurance,
    client_schedules,
)
PEER_CHECKS = collect_checks(
    peers,
    peer_streams,
    peer_limits,
    peer_links,
    peer_silence,
    peer_resources,
    peer_tls,
    peer_endurance,
    peer_schedules,
)
DECLARATION_CHECKS = collect_checks(declarations, hosts, http_ports)
MEMBER_CHECKS = collect_checks(in_members)
CHECKS = [
    *DECLARATION_CHECKS,
    *server.CHECKS,
    *CHANNEL_CHECKS,
    *CLIENT_CHECKS,
    *PEER_CHECKS,
    *MEMBER_CHECKS,
]

TIMED_CHECKS = collect_checks(client_silence, peer_silence)
SHORT_S = 0.2
"""The timeouts that a timed check sets."""
SHORT_RETRY_S = 2.0
"""A pause of the machine can make those expire, so a failed check gets longer ones."""

ETCD_EXEMPT = {
    # E-01: until the streams are open, all lanes share one unordered pipeline.
    peers.check_p01_order_and_content,
    peers.check_p03_message_limit,
    peers.check_p03_byte_limit,
    peer_limits.check_p03_lost_messages_leave_room,
    peers.check_p13_over_the_limit,
    peers.check_p14_exceptions,
    peers.check_stats,
    peer_limits.check_p05_heartbeat_overtakes_entries,
    peer_links.check_p01_broken_connections,
    peer_links.check_p01_order_while_connecting,
    peer_silence.check_p01_old_connection_delivers_late,
    peer_endurance.check_p01_many_messages,
    peer_schedules.check_p01_random_schedules,
    peer_schedules.check_p01_tls_random_schedules,
    # E-02: no chunk boundaries, no flow control beyond TCP's, and no response.
    peer_streams.check_p09_complete_and_in_order,
    peer_streams.check_p09_writer_waits,
    peer_limits.check_p01_huge_messages,
    peer_limits.check_p09_window_is_used,
    peer_limits.check_p13_chunk_over_the_limit,
    peer_links.check_p01_fragmented_traffic,
    peer_endurance.check_p01_every_size,
    peer_silence.check_p17_stream_to_a_silent_member,  # Nor can a stream be probed.
    # E-04: there is only one kind of request.
    peers.check_p14_question_handler_raises,
    peers.check_p15_non_member_request,
    peer_limits.check_p15_size_limit,
}
"""Checks that etcd's peer protocol cannot pass; see ``interfaces.etcd_peers``."""


class SuiteHarness(TransportHarness):
    """Runs each check in the way that its group needs."""

    def perform(self, check: Check) -> None:
        if check in MEMBER_CHECKS:
            check(self)
        elif check in DECLARATION_CHECKS:
            clients.run(check, self)
        elif check in PEER_CHECKS:
            self.require(self.capabilities.peers, "peers=False")
            is_exempt = self.capabilities.etcd_peers and check in ETCD_EXEMPT
            self.require(not is_exempt, "etcd_peers=True")
            self._run_in_group(members.run, check)
        else:
            self.require(self.capabilities.clients, "clients=False")
            self.require(bool(self.capabilities.channel_schemes), "channel_schemes=()")
            if check in CLIENT_CHECKS:
                self._run_in_group(clients.run, check)
            elif check in CHANNEL_CHECKS:
                asyncio.run(channel.run(check, self.transport, self.url()))
            else:
                asyncio.run(check(self))

    def _run_in_group(
        self, run: Callable[[Check, CheckContext], None], check: Check
    ) -> None:
        if check not in TIMED_CHECKS:
            run(check, self)
            return
        with suppress(AssertionError, ApiError, TransportError, TimeoutError):
            run(partial(check, short_s=SHORT_S), self)
            return
        run(partial(check, short_s=SHORT_RETRY_S), self)


HARNESS = SuiteHarness
