"""The plugins of a subject besides its backend, named like ``segment:option=value``."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryDirectory, gettempdir
from typing import Any

import click
import msgspec

from revstore.cli.plugin_options import GivenOptions
from revstore.errors import ConfigError, UsageError
from revstore.interfaces.external_log import TemporaryService
from revstore.interfaces.transport import TransportCapabilities
from revstore.plugin.external_logs import find_driver, open_external_log
from revstore.plugin.kinds import NO_LAYER, Kind
from revstore.plugin.manager import ETCD_SCHEMES, PluginManager
from revstore.plugin.options import OptionText

WAL = "wal"
CONSENSUS = "consensus"
TRANSPORT = "transport"
PEER_TRANSPORT = "peer-transport"
ROLES: Mapping[str, Kind] = {
    WAL: "wal",
    CONSENSUS: "consensus",
    TRANSPORT: "transport",
    PEER_TRANSPORT: "transport",
}
"""The server flags that choose a part, and the kind of plugin that each takes."""
LAYER = "layer"
OPTION = re.compile(r"[\w.-]+=")


class Part(msgspec.Struct, frozen=True):
    """A plugin and its options."""

    role: str
    name: str
    options: dict[str, str] = {}

    @property
    def kind(self) -> Kind:
        return "layer" if self.role == LAYER else ROLES[self.role]

    @property
    def typed_options(self) -> dict[str, Any]:
        """The options, as ``PluginManager`` takes them."""
        return {name: OptionText(text) for name, text in self.options.items()}

    @property
    def label(self) -> str:
        """The name and options, without secrets."""
        shown = PluginManager().redact_options(self.kind, self.name, self.options)
        options = ",".join(f"{name}={value}" for name, value in shown.items())
        return f"{self.name}:{options}" if options else self.name

    def capabilities(self) -> Any:
        return PluginManager().find(ROLES[self.role], self.name).capabilities  # type: ignore[union-attr]  # these four kinds have them

    def url(self, port: int) -> str:
        """Return a transport's URL without TLS, in its own scheme if it has one."""
        capabilities: TransportCapabilities = self.capabilities()
        schemes = (
            scheme
            for scheme in capabilities.channel_schemes
            if scheme not in capabilities.tls_schemes
        )
        return f"{next(schemes, 'http')}://127.0.0.1:{port}"

    def flags(self) -> list[str]:
        """Return the flags for ``revstore serve``."""
        prefix = f"--set={ROLES[self.role]}.{self.name}"
        options = [f"{prefix}.{name}={text}" for name, text in self.options.items()]
        # The benchmark itself needs gRPC, so another scheme just gets a second URL.
        if self.role == TRANSPORT and self.url(0).split(":")[0] not in ETCD_SCHEMES:
            return options
        return [f"--{self.role}={self.name}", *options]


def split_options(text: str) -> tuple[str, dict[str, str]]:
    """Parse ``NAME:option=value,...``."""
    name, _, rest = text.partition(":")
    options: dict[str, str] = {}
    last = ""
    for pair in filter(None, rest.split(",")):
        if "://" in options.get(last, "") and not OPTION.match(pair):
            options[last] += f",{pair}"  # A URL can list several hosts.
            continue
        last, equals, value = pair.partition("=")
        if not equals:
            raise UsageError(f"{name}: specify options as NAME:option=value,...")
        options[last] = value
    return name, options


def parse_part(role: str, text: str, members: int) -> Part:
    """Parse a part, and check that it can run with this many server processes."""
    part = Part(role, *split_options(text))
    PluginManager().convert_options(ROLES[role], part.name, part.typed_options)
    if problem := find_problem(part, members):
        raise UsageError(f"--{role} {part.name} {problem}")
    return part


def parse_layers(text: str, given: GivenOptions | None) -> tuple[Part, ...]:
    """Parse ``none``, or layers joined by ``+``, and check that they can be used."""
    if text == NO_LAYER:
        return ()
    layers: dict[str, Part] = {}
    for name, own in map(split_options, text.split("+")):
        if name in layers:
            raise UsageError(f"--layer names {name!r} twice")
        options = given.texts_of(LAYER, name) if given else {}
        layers[name] = Part(LAYER, name, options | own)
        PluginManager().make_layer(name, layers[name].typed_options)
    return tuple(layers.values())


def find_problem(part: Part, members: int) -> str:
    """Return why a part cannot be measured with this many server processes, or ""."""
    can = part.capabilities()
    if part.role == WAL:
        return ""
    if part.role == PEER_TRANSPORT:
        if not can.peers:
            return "cannot connect members; use --transport"
        return "" if members > 1 else "requires --as cluster"
    if not members:
        return "requires --as server or --as cluster"
    if part.role == TRANSPORT and not (can.clients and can.channel_schemes):
        return "has no client; use --peer-transport"
    if part.role == CONSENSUS and members > 1 and not can.multi_member:
        return "supports one member; use --as server"
    return ""


@contextmanager
def log_service(part: Part | None, directory: Path) -> Iterator[list[str]]:
    """Give a consensus with an external log a new store; yield the flags that name it.

    The store is in the plugin's temporary service, unless the options name another.
    """
    if part is None or not part.capabilities().external_log:
        yield []
        return
    with ExitStack() as stack:
        options = _new_store(part, directory, stack)
        # The options may contain a password, which a command line would reveal.
        path = directory / "log-service.toml"
        path.touch(0o600)
        lines = [f"{name} = {json.dumps(value)}" for name, value in options.items()]
        path.write_text("\n".join([f"[consensus.{part.name}]", *lines, ""]))
        yield [f"--config={path}"]


def _new_store(part: Part, directory: Path, stack: ExitStack) -> dict[str, Any]:
    plugins = PluginManager()
    driver = find_driver(plugins, part.name)
    if driver.store_option in part.options:
        raise UsageError(f"leave out {driver.store_option}: a benchmark uses its own")
    options: dict[str, Any] = {driver.store_option: f"bench-{token_hex(8)}"}
    if not part.options and driver.temporary is not None:
        return options | dict(_start_service(driver.temporary, directory, stack))
    log = open_external_log(plugins, part.name, part.typed_options | options)
    stack.enter_context(closing(log))
    stack.callback(log.destroy)
    return options


def _start_service(
    temporary: Callable[[Path | None], TemporaryService],
    directory: Path,
    stack: ExitStack,
) -> Mapping[str, Any]:
    """Start the service on the members' disk, where their rivals keep their logs."""
    scratch = stack.enter_context(TemporaryDirectory(dir=directory.parent))
    try:
        return stack.enter_context(temporary(Path(scratch)))
    except ConfigError:
        # A service that runs as another user cannot enter a private directory.
        options = stack.enter_context(temporary(None))
    if Path(gettempdir()).stat().st_dev != directory.stat().st_dev:
        advice = "set TMPDIR to a directory on the measured one"
        click.echo(f"warning: the log's service uses another disk; {advice}", err=True)
    return options
