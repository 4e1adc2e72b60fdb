"""The hooks through which a distribution adds plugins to revstore.

A distribution declares an entry point in the ``revstore`` group, mapping the plugin's
name to a module that implements the hooks. That module must import its driver (lmdb,
rocksdict, grpcio, ...) only inside the factory. This keeps listing plugins cheap, and
lets revstore name the extra that installs a missing driver.

Each hook is called once, after import, with a function that accepts a descriptor::

    from revstore.hookspecs import BackendPlugin, hookimpl

    @hookimpl
    def revstore_register_backend(register):
        register(BackendPlugin(name="mine", summary="...", ...))

pluggy is used only for registration, never on the request path.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pluggy

from revstore.interfaces.backend import Backend, BackendCapabilities
from revstore.interfaces.consensus import (
    Consensus,
    ConsensusCapabilities,
    ConsensusStart,
)
from revstore.interfaces.external_log import ExternalLogDriver
from revstore.interfaces.inspection import BackendInspection, LogInspection
from revstore.interfaces.listener import History, Listener
from revstore.interfaces.transport import Transport, TransportCapabilities
from revstore.interfaces.wal import Wal, WalCapabilities

GROUP = "revstore"
"""Entry point group, pluggy project name and prefix of every hook."""

COMMANDS_GROUP = "revstore.commands"
"""Entry point group for modules that add commands to the command line."""

LISTENERS_GROUP = "revstore.listeners"
"""Entry point group for modules that follow committed entries."""

RENDERERS_GROUP = "revstore.renderers"
"""Entry point group for modules that show values as text."""

API_VERSION = 2
"""The current plugin API version; see ``docs/reference/plugin-api.md``."""

DEPLOYMENT = "deployment"
"""The key of the new member's ``Deployment`` in a ``Restorer``'s values, if it is known."""

LOG_FLAG_OPTIONS = {"unsafe-no-fsync": "unsafe_no_fsync"}
"""A log's default ``flag_options``."""

hookspec = pluggy.HookspecMarker(GROUP)
hookimpl = pluggy.HookimplMarker(GROUP)


class NoOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options model for a plugin without options."""


class _Descriptor(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    summary: str
    """One sentence for ``revstore plugins list``."""
    options: type[msgspec.Struct] = NoOptions
    """A frozen struct with ``forbid_unknown_fields`` and a default for every field."""
    extra: str = ""
    """The package extra that installs the driver."""
    api_version: int = 0
    """The API version that the plugin targets. Only built-ins may use 0 (current)."""
    flag_options: Mapping[str, str] = {}
    """Server flags, each with the option it sets when it differs from its default."""

    def followed_flags(self) -> dict[str, str]:
        """Return ``flag_options``, without a default whose option the plugin lacks."""
        fields = self.options.__struct_fields__
        return {
            f: option for f, option in self.flag_options.items() if option in fields
        }


class BackendPlugin(_Descriptor, frozen=True, kw_only=True):
    """Describes a storage backend."""

    capabilities: BackendCapabilities
    factory: Callable[[Path, Sequence[str], Any], Backend]
    """``factory(directory, keyspaces, options)``; the directory exists."""
    small_options: Mapping[str, Any] | msgspec.Struct = {}
    """Options that shrink files and buffers so conformance checks can fill them."""
    inspect: Callable[[Path, Any], BackendInspection] | None = None
    """``inspect(directory, options)`` reads the files for ``revstore check``."""
    options_to_try: Sequence[Mapping[str, str | bool | int | float]] = ()
    """Sets of options that may be faster, which ``revstore bench advise`` measures.

    Each must be as durable as the defaults, and open the stores that they wrote.
    """


class WalPlugin(_Descriptor, frozen=True, kw_only=True):
    """Describes a write-ahead log."""

    capabilities: WalCapabilities
    factory: Callable[[Path, bytes, bool, Any], Wal]
    """``factory(directory, metadata, threaded, options)``; see ``Wal``."""
    small_options: Mapping[str, Any] | msgspec.Struct = {}
    """See ``BackendPlugin``."""
    inspect: Callable[[Path, Any], LogInspection] | None = None
    """See ``BackendPlugin``."""
    flag_options: Mapping[str, str] = msgspec.field(
        default_factory=LOG_FLAG_OPTIONS.copy
    )
    rewritten_files: Sequence[str] = ()
    """Patterns for the files that the engine rewrites on every open; see W-07."""


class ConsensusPlugin(_Descriptor, frozen=True, kw_only=True):
    """Describes a consensus algorithm."""

    capabilities: ConsensusCapabilities
    factory: Callable[[ConsensusStart, Any], Consensus]
    options_unsafe_with_etcd: Sequence[str] = ()
    """Options that must be off if other members of the cluster may be etcd servers."""
    external_log: ExternalLogDriver | None = None
    """Required with the ``external_log`` capability."""


class TransportPlugin(_Descriptor, frozen=True, kw_only=True):
    """Describes a transport."""

    capabilities: TransportCapabilities
    factory: Callable[[Any], Transport]


class PolicyPlugin(_Descriptor, frozen=True, kw_only=True):
    """Describes a policy, which may refuse writes."""

    factory: Callable[[Any], Any]
    """``factory(options)`` returns a ``revstore.interfaces.policy.Policy``."""


class AuthenticatorPlugin(_Descriptor, frozen=True, kw_only=True):
    """Describes an authenticator, which checks passwords elsewhere."""

    factory: Callable[[Any], Any]
    """``factory(options)`` returns a ``revstore.interfaces.authenticator.Authenticator``."""


class LayerPlugin(_Descriptor, frozen=True, kw_only=True):
    """Describes a layer, which changes values on their way to the backend and the log."""

    factory: Callable[[Any], Any]
    """``factory(options)`` returns a ``revstore.interfaces.layer.Layer``."""


class CommandPlugin(msgspec.Struct, frozen=True, kw_only=True):
    """A command or a group of commands, run as ``revstore NAME``."""

    name: str
    summary: str
    """Shown in ``revstore --help``."""
    target: str
    """The click command, as ``module:name``. It is imported on first use."""
    extra: str = ""
    """The package extra that installs the command's dependencies."""


class PluginFlag(msgspec.Struct, frozen=True):
    """A flag that a listener adds. The plugin parses and validates its value."""

    metavar: str
    """The value's name in the help text; empty for a switch."""
    description: str


class Restorer(msgspec.Struct, frozen=True, kw_only=True):
    """Lets ``revstore restore URL`` read what a listener has recorded."""

    schemes: Sequence[str]
    open: Callable[[str, Mapping[str, Any]], History]
    """``open(url, values)``, with the values of these flags and the listener's."""
    flags: Mapping[str, PluginFlag] = {}
    wants_initial: Callable[[Mapping[str, Any]], bool] = lambda values: False
    """``wants_initial(values)`` is true if a server should restore an empty directory."""
    initial: Callable[[Mapping[str, Any]], History | None] = lambda values: None
    """``initial(values)`` returns the state for that directory, if there is one."""
    has_history: Callable[[Mapping[str, Any]], bool] = lambda values: False
    """``has_history(values)`` is true if the listener has recorded anything, which
    ``--restore-from`` must then not replace. It raises an error if it cannot tell."""
    describe_own: Callable[[Mapping[str, Any]], str] = lambda values: ""
    """``describe_own(values)`` describes what the listener has recorded of the
    deployment in the values, which must then not start empty. It returns "" if there is
    nothing, and raises StorageError if it cannot tell."""


class ListenerPlugin(msgspec.Struct, frozen=True, kw_only=True):
    """Describes a listener, which follows a member's committed entries."""

    name: str
    flags: Mapping[str, PluginFlag]
    """Server flags and ``open`` arguments. The one called ``name`` enables the plugin."""
    factory: Callable[[Mapping[str, Any]], Listener]
    """``factory(values)`` validates the values, by flag name, and starts nothing."""
    restorer: Restorer | None = None


class Rendering(msgspec.Struct, frozen=True):
    """A renderer's result for a value that it recognizes."""

    content: str | bytes
    """Text, or the bytes inside a wrapper, which are then rendered in turn."""
    hidden: Mapping[str, bytes] = {}
    """The parts left out, by name. A diff names those that changed."""
    is_cut: bool = False


class ProposedWrite(msgspec.Struct, frozen=True):
    """A change that a tool is about to make, for a renderer to check."""

    key: bytes
    value: bytes | None
    """None for a deletion."""
    old: bytes | None = None
    """The key's present value, if it has one and the tool has read it."""
    origin: bytes | None = None
    """The key under which a store had ``value``; None if a user supplied it."""


class RendererPlugin(msgspec.Struct, frozen=True, kw_only=True):
    """Describes a renderer, which shows values of one format as text."""

    name: str
    target: str
    """``render(key, value, reveal) -> Rendering | None``, as ``module:name``."""
    prefixes: tuple[bytes, ...] = (b"",)
    """The renderer gets the values that start with one of these."""
    secret_markers: tuple[bytes, ...] = ()
    """It also gets values with these in them or their key; a failure hides those."""
    check: str = ""
    """``check(write: ProposedWrite) -> str | None``, which returns an objection."""
    check_markers: tuple[bytes, ...] = (b"",)
    """``check`` gets the writes with one of these in their key or in either value."""


Plugin = (
    BackendPlugin
    | WalPlugin
    | ConsensusPlugin
    | TransportPlugin
    | PolicyPlugin
    | AuthenticatorPlugin
    | LayerPlugin
)


@hookspec
def revstore_register_backend(register: Callable[[BackendPlugin], None]) -> None:
    """Register MVCC backends by calling ``register`` once for each."""


@hookspec
def revstore_register_wal(register: Callable[[WalPlugin], None]) -> None:
    """Register write-ahead logs by calling ``register`` once for each."""


@hookspec
def revstore_register_consensus(register: Callable[[ConsensusPlugin], None]) -> None:
    """Register consensus plugins by calling ``register`` once for each."""


@hookspec
def revstore_register_transport(register: Callable[[TransportPlugin], None]) -> None:
    """Register transports by calling ``register`` once for each."""


@hookspec
def revstore_register_policy(register: Callable[[PolicyPlugin], None]) -> None:
    """Register policies by calling ``register`` once for each."""


@hookspec
def revstore_register_authenticator(
    register: Callable[[AuthenticatorPlugin], None],
) -> None:
    """Register authenticators by calling ``register`` once for each."""


@hookspec
def revstore_register_layer(register: Callable[[LayerPlugin], None]) -> None:
    """Register layers by calling ``register`` once for each."""


@hookspec
def revstore_register_command(register: Callable[[CommandPlugin], None]) -> None:
    """Register commands by calling ``register`` once for each."""


@hookspec
def revstore_register_listener(register: Callable[[ListenerPlugin], None]) -> None:
    """Register listeners by calling ``register`` once for each."""


@hookspec
def revstore_register_renderer(register: Callable[[RendererPlugin], None]) -> None:
    """Register renderers by calling ``register`` once for each."""
