"""Runs a member and its client listeners until a signal arrives.

Clients are served only after the log has been replayed. On SIGTERM or SIGINT the server
hands over leadership, rejects new calls, drains pending ones, syncs its data and exits
with status 0; see ``signals`` for the deadline. A storage failure results in status 1,
so that a supervisor will restart it. Damaged data is repaired if possible (``repair``).
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from revstore.common import kernels, logs, open_file_limit
from revstore.errors import ConfigError
from revstore.interfaces.peers import peer_transport
from revstore.interfaces.transport import ClientServer
from revstore.plugin.descriptors import check_option_names
from revstore.plugin.manager import PluginManager
from revstore.plugin.schemes import has_tls
from revstore.version import revstore_version
from revstore_member.api.service import build_table
from revstore_member.api.watch import report_last_progress
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.server import interpreter
from revstore_member.server.asyncio_shell import AsyncNode, RemovedError
from revstore_member.server.client_sockets import Listener, listen, make_listeners
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.builder import DEFAULT_ORIGIN
from revstore_member.server.config.flags import ServerConfig
from revstore_member.server.config.load import LoadedConfig
from revstore_member.server.hookspecs import Serving, Setup
from revstore_member.server.member_settings import member_settings
from revstore_member.server.repair import Repairs
from revstore_member.server.security_warnings import security_warnings
from revstore_member.server.signals import handle_signals
from revstore_member.server.supervisor import feed_watchdog, notify_ready
from revstore_member.server.tls_settings import peer_tls
from revstore_member.state.auth.hash_queue import HashQueue

if TYPE_CHECKING:
    from revstore_member.server.initial_restore import Restore

LOG = logs.get(__name__)

DRAIN_TIMEOUT_S = 5.0
SHUTDOWN_S = 10.0
SHUTDOWN_TIMEOUTS = 5
"""A shutdown may take ``SHUTDOWN_S`` plus this many election timeouts, and the time
that the replica's listeners ask for."""


def peer_settings(
    config: ServerConfig,
    plugins: PluginManager,
    consensus_options: Mapping[str, Any],
    transport_options: Mapping[str, Any] | None = None,
) -> PeerSettings | None:
    """Derive the peer settings, or return None for single-member consensus."""
    consensus = plugins.find("consensus", config.consensus)
    if not consensus.capabilities.multi_member:
        return None
    transport = plugins.make_transport(config.peer_transport, transport_options)
    options = plugins.convert_options("consensus", consensus.name, consensus_options)
    has_etcd_peers = transport.capabilities.etcd_peers
    unsafe = consensus.options_unsafe_with_etcd if has_etcd_peers else ()
    check_option_names(consensus, "options_unsafe_with_etcd", unsafe)
    for option in unsafe:
        if getattr(options, option):
            raise ConfigError(
                f"{consensus.name}.{option} relies on guarantees that etcd members "
                "lack; disable it, or choose another --peer-transport"
            )
    return PeerSettings(
        peer_transport(config.peer_transport, transport),
        config.listen_peer_urls,
        peer_tls(config),
    )


def run(loaded: LoadedConfig, restore: Restore | None = None) -> int:
    """Run a server until a signal arrives; return the exit status.

    ``restore`` lets a feature fill an empty directory, once it has asked the peers.

    Raises:
        RevstoreError: the member cannot be opened, or an address cannot be used.
    """
    loop_factory = None
    with suppress(ModuleNotFoundError):
        import uvloop

        loop_factory = uvloop.new_event_loop
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        return runner.run(serve(loaded, restore))


def explicit_settings(loaded: LoadedConfig) -> dict[str, object]:
    """Return the non-default settings for logging, with secrets omitted."""
    return {
        name: loaded.config.get(name)
        for name, setting in all_settings().items()
        if loaded.origins[name] != DEFAULT_ORIGIN and not setting.is_secret
    }


async def serve(loaded: LoadedConfig, restore: Restore | None = None) -> int:
    """Open a member and serve until a signal arrives or the member fails."""
    stop = asyncio.Event()
    on_signal = partial(asyncio.get_running_loop().call_soon_threadsafe, stop.set)
    timeout_s = SHUTDOWN_S + SHUTDOWN_TIMEOUTS * loaded.config.election_timeout / 1000
    with handle_signals(on_signal, timeout_s) as extend_deadline, feed_watchdog():
        return await _serve_until(loaded, stop, extend_deadline, restore)


async def _serve_until(
    loaded: LoadedConfig,
    stop: asyncio.Event,
    extend_deadline: Callable[[float], None],
    restore: Restore | None,
) -> int:
    config = loaded.config
    settings = member_settings(loaded)
    LOG.info(
        "starting revstore",
        version=revstore_version(),
        name=config.name,
        data_dir=str(settings.data_dir),
        backend=config.backend,
        wal=config.wal,
        consensus=config.consensus,
        transport=config.transport,
        kernels=kernels.status(),
    )
    LOG.info("settings", **explicit_settings(loaded))
    open_file_limit.raise_limit()
    plugins = PluginManager()
    listeners = make_listeners(loaded, plugins)
    peers = peer_settings(
        config, plugins, settings.consensus.options, loaded.peer_transport_options
    )
    outside_logins = None
    if settings.authenticator is not None:
        from revstore_member.server.authenticator import prepare_authenticator

        outside_logins = prepare_authenticator(settings.authenticator, config, plugins)
    setup = Setup(settings, plugins, peers, config.flags(), restore)
    repairs = Repairs(setup, listeners)
    damage = None
    while node := await _open_node(repairs.open_node(damage), stop):
        try:
            attached = node.replica.listeners.attached
            extend_deadline(max((each.drain_timeout_s for each in attached), default=0))
            for text in security_warnings(config, peers, node.replica.auth.enabled):
                LOG.warn(text)
            table = build_table(
                node.replica,
                reflect=config.grpc_reflection,
                make_hashes=_make_hash_queue,
                log_in_outside=outside_logins(node.replica) if outside_logins else None,
            )
            phase = Serving(node, table, repairs.repair.count)
            await _serve(phase, listeners, setup, stop)
        finally:
            await node.close()
        # A removed member needs no repair; its directory may just have been deleted.
        if node.replica.failure is None or node.replica.removed:
            LOG.info("stopped")
            return 0
        if (damage := node.replica.damage) is None or stop.is_set():
            return 1
        gc.unfreeze()  # The damaged member is garbage now.
    LOG.info("stopped during startup")
    return 0


def _make_hash_queue() -> HashQueue:
    from revstore_member.server.hash_threads import HashThreads  # Only users need it.

    threads = HashThreads()
    return HashQueue(threads.run, threads.slots)


async def _open_node(
    opening: Coroutine[Any, Any, AsyncNode], stop: asyncio.Event
) -> AsyncNode | None:
    """Wait for the node to open, or return None after a signal or its removal.

    Opening blocks until there is a leader, which may never happen.
    """
    task = asyncio.ensure_future(opening)
    signal_task = asyncio.ensure_future(stop.wait())
    await asyncio.wait({task, signal_task}, return_when=asyncio.FIRST_COMPLETED)
    signal_task.cancel()
    if not task.done():
        task.cancel()
        await asyncio.wait({task})
        if task.cancelled():
            return None
    return None if isinstance(task.exception(), RemovedError) else task.result()


async def _serve(
    phase: Serving, listeners: list[Listener], setup: Setup, stop: asyncio.Event
) -> None:
    node, table = phase.node, phase.table
    node.replica.events.leader_lost.add(table.leader_lost)
    servers: list[ClientServer] = []
    try:
        rpc_urls: list[str] = []
        http_urls: list[str] = []
        for listener in listeners:
            server = await listen(listener, table, phase, setup)
            servers.append(server)
            (rpc_urls if listener.serves_rpc else http_urls).extend(server.addresses())
        if http_urls:
            LOG.info("serving plain HTTP", addresses=http_urls)
        interpreter.tune()
        _log_ready(node, rpc_urls, setup.flags)
        while not stop.is_set() and not node.replica.stopped:
            interpreter.pace_collections(node.replica.hub.watcher_count)
            with suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), 0.2)
    finally:
        LOG.info("stopping")
        # First, so that a slow client cannot keep the cluster waiting for a new leader.
        await node.hand_over()
        table.leader_wait.close()
        report_last_progress(node.replica)
        await asyncio.gather(*(server.drain(DRAIN_TIMEOUT_S) for server in servers))


def _log_ready(node: AsyncNode, urls: list[str], flags: Mapping[str, Any]) -> None:
    LOG.info(
        "ready to serve client requests",
        addresses=urls,
        member_id=f"{node.replica.member_id:x}",
        cluster_id=f"{node.replica.cluster_id:x}",
        revision=node.replica.store.revision,
    )
    for url in urls:
        security = "securely" if has_tls(url) else "insecurely"
        LOG.info(f"serving client traffic {security}", address=url)
    # A log collector expects only JSON, even from a terminal (docker run -t).
    shows_logs = sys.stderr.isatty() or "stdout" in flags["log-outputs"]
    shows_json = shows_logs and flags["log-format"] == "json"
    if urls and sys.stdout.isatty() and not shows_json:
        endpoint = next((url for url in urls if url.startswith("http")), urls[0])
        sys.stdout.write(
            f"\nrevstore is listening on {', '.join(urls)}\n"
            f"try:  ETCDCTL_API=3 etcdctl --endpoints {endpoint} put hello world\n\n"
        )
        sys.stdout.flush()
    notify_ready()
