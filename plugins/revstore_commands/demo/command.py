"""``revstore demo``: run a local cluster, and clean up after it."""

from __future__ import annotations

import asyncio
import errno
import signal
import socket
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Protocol, runtime_checkable

import click

from revstore.cli import output
from revstore.cli.plugin_options import GivenOptions, as_variables, takes_plugin_options
from revstore.client import connect
from revstore.client.raw import cancel_all
from revstore.errors import ConfigError, PluginError, RevstoreError
from revstore.plugin import PluginManager
from revstore.plugin.commands import find_commands
from revstore.plugin.external_logs import find_driver, open_external_log
from revstore_commands.demo.member import DemoMember
from revstore_commands.demo.monitor import Monitor, restart_advice
from revstore_commands.demo.samples import make_traffic, write_samples

DEFAULT_PORT = 2379
PORT_STEP = 10_000


@runtime_checkable
class Console(Protocol):
    """The ``ui`` command, which a plugin provides."""

    def open_console(
        self, endpoints: str, *, allow_writes: bool
    ) -> AbstractAsyncContextManager[str]:
        """Serve the console during a with block, which receives its address."""


@dataclass(frozen=True)
class Extras:
    """The parts of the demo besides the members."""

    samples: bool
    console: bool
    allow_writes: bool


@click.command(context_settings={"show_default": True})
@click.option("--backends", default="lmdb,rocksdb,lmdb", help="One backend per member.")
@click.option("--data-dir", help="Data directory (default: a temporary directory).")
@click.option(
    "--port",
    type=click.IntRange(1024, 20000),
    help="The first member's client port; each additional member adds 10000 "
    f"(default: {DEFAULT_PORT}, or a higher one if that is in use).",
)
@click.option("--host", default="127.0.0.1", help="Address to listen on.")
@click.option("--peer-transport", default="tcp", help="Transport between members.")
@click.option(
    "--consensus",
    default="raft",
    help="Consensus plugin. One with an external log gets a temporary service.",
)
@click.option(
    "--samples/--no-samples",
    default=True,
    help="Write sample keys and make light traffic, if the store is new.",
)
@click.option("--console/--no-console", default=True, help="Serve the web console.")
@click.option("--allow-writes", is_flag=True, help="Allow editing keys in the console.")
@takes_plugin_options
def demo(
    given: GivenOptions,
    backends: str,
    data_dir: str | None,
    port: int | None,
    host: str,
    peer_transport: str,
    consensus: str = "raft",
    samples: bool = True,
    console: bool = True,
    allow_writes: bool = False,
) -> int:
    """Run a multi-member cluster on this machine until Ctrl-C.

    Each member is a separate process with its own backend. The output suggests commands
    to try in a second terminal. Kill a member to see a failover; Enter or SIGUSR1 starts
    it again.
    """
    names = [name.strip() for name in backends.split(",") if name.strip()]
    if not 1 <= len(names) <= 5:
        raise click.UsageError("--backends needs one to five comma-separated backends")
    plugins = PluginManager()
    for name in names:
        plugins.find("backend", name)
    if not plugins.find("transport", peer_transport).capabilities.peers:
        raise ConfigError(f"transport {peer_transport!r} does not support peers")
    capabilities = plugins.find("consensus", consensus).capabilities
    if len(names) > 1 and not capabilities.multi_member:
        raise ConfigError(f"consensus {consensus!r} runs one member; name one backend")
    transports = {peer_transport, "grpc", "tcp"}
    shared = [("consensus", consensus), ("wal", "segment")]
    shared += [("transport", name) for name in transports]
    environments = [given.environment_for([("backend", n), *shared]) for n in names]
    given.check_used()
    port = port or _first_free_port(host, len(names))
    with ExitStack() as stack:
        root = Path(
            data_dir or stack.enter_context(TemporaryDirectory(prefix="revstore-demo-"))
        )
        root.mkdir(parents=True, exist_ok=True)
        if capabilities.external_log:
            directory = root / consensus if data_dir else None
            service = _start_log_service(plugins, consensus, directory, given, stack)
            # Its options come last, or the members could join a server's store.
            environments = [variables | service for variables in environments]
        members = [
            DemoMember(
                root / f"m{n + 1}", backend, host, port + PORT_STEP * n, environments[n]
            )
            for n, backend in enumerate(names)
        ]
        flags = [f"--consensus={consensus}", f"--peer-transport={peer_transport}"]
        if not capabilities.external_log:
            urls = ",".join(f"{m.name}={m.peer_url}" for m in members)
            flags += [
                f"--initial-cluster={urls}",
                "--initial-cluster-token=revstore-demo",
            ]
        extras = Extras(samples, console, allow_writes)
        return asyncio.run(_run(members, flags, plugins, extras))


def _start_log_service(
    plugins: PluginManager,
    consensus: str,
    directory: Path | None,
    given: GivenOptions,
    stack: ExitStack,
) -> dict[str, str]:
    """Run the service for an external log; return the variables that point to it."""
    temporary = find_driver(plugins, consensus).temporary
    if temporary is None:
        raise ConfigError(
            f"consensus {consensus!r} cannot start its own service; use 'revstore serve'"
        )
    click.echo(f"starting a temporary {consensus} service")
    options = stack.enter_context(temporary(directory))
    open_external_log(plugins, consensus, options).close()  # Checks for the driver.
    for name in sorted(options.keys() & given.of("consensus", consensus).keys()):
        output.warn(f"the demo has its own service, and ignores {consensus}.{name}")
    # The options may contain a password, which a command line would reveal.
    return as_variables(consensus, options)


def _first_free_port(host: str, members: int) -> int:
    """Return a client port for which no member collides with a running server."""
    for port in range(DEFAULT_PORT, DEFAULT_PORT + 1000, 100):
        clients = range(port, port + PORT_STEP * members, PORT_STEP)
        if not any(
            _is_in_use(host, p + offset) for p in clients for offset in (-1, 0, 1)
        ):
            return port
    raise ConfigError("the usual ports are all in use; choose another with --port")


def _is_in_use(host: str, port: int) -> bool:
    try:
        socket.create_server((host, port)).close()
    except OSError as exc:
        # The members report any other problem with the address.
        return exc.errno == errno.EADDRINUSE
    return False


async def _run(
    members: list[DemoMember], flags: list[str], plugins: PluginManager, extras: Extras
) -> int:
    stop = asyncio.Event()
    signums = [signal.SIGINT, signal.SIGTERM]
    # The members would outlive a closed terminal. Under nohup, the demo does too.
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signums.append(signal.SIGHUP)
    for signum in signums:
        asyncio.get_running_loop().add_signal_handler(signum, stop.set)
    async with AsyncExitStack() as stack:
        stack.callback(click.echo, "all members have stopped")
        for member in members:
            await member.start(plugins.make_transport("tcp", {}), flags)
            stack.push_async_callback(member.stop)
        stack.callback(click.echo, "stopping...")
        welcome = partial(_welcome, members, extras, stack)
        return await Monitor(members, stop).run(welcome)


async def _welcome(
    members: list[DemoMember], extras: Extras, stack: AsyncExitStack
) -> None:
    """Start the extras, and print what to try. The cluster runs even if they fail."""
    endpoints = ",".join(member.client_url for member in members)
    address = ""
    try:
        if extras.samples:
            await _start_samples(endpoints, stack)
    except RevstoreError as error:
        click.echo(f"no sample data: {error}")
    try:
        if extras.console:
            address = await _start_console(endpoints, extras.allow_writes, stack)
    except RevstoreError as error:
        click.echo(f"no console: {error}")
    for member in members:
        urls = f"{member.client_url}  {member.tcp_url}"
        details = f"pid {member.process.pid}  log {member.log_path}"
        click.echo(f"{member.name}  {member.backend:8}  {urls}  {details}")
    if address:
        click.echo(f"\nconsole: {address}")
    click.echo(f"\ntry:  export ETCDCTL_ENDPOINTS={endpoints}")
    click.echo("      revstore ctl put hello world")
    click.echo("      revstore ctl endpoint status")
    click.echo(f"      kill {members[0].process.pid}  # stops {members[0].name}")
    click.echo(f"to start stopped members again, {restart_advice()}")
    click.echo("press Ctrl-C to stop\n")


async def _start_samples(endpoints: str, stack: AsyncExitStack) -> None:
    client = await stack.enter_async_context(connect(endpoints))
    if await write_samples(client):
        traffic = asyncio.create_task(make_traffic(client))
        stack.push_async_callback(cancel_all, [traffic])
    else:
        click.echo("no sample data: the store is not new")


async def _start_console(
    endpoints: str, allow_writes: bool, stack: AsyncExitStack
) -> str:
    plugin = find_commands()[0].get("ui")
    command = plugin.load() if plugin else None
    if not isinstance(command, Console):
        raise PluginError("the command 'ui' is not installed")
    console = command.open_console(endpoints, allow_writes=allow_writes)
    return await stack.enter_async_context(console)
