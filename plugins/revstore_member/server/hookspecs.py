"""The hooks through which features join a server. They are private, and may change.

A feature is a subpackage of ``revstore_features`` whose module ``plugin`` implements some
of them, each marked with ``hookimpl``. An implementation names only the arguments that it
needs, and gives them no defaults, which pluggy would use instead. Every command that reads
a server's flags loads every such module, so keep slow imports inside the hooks.

The hooks run at a start or for a scrape, never for a client's request.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec
import pluggy

from revstore.plugin.manager import PluginManager

if TYPE_CHECKING:  # Slow to import, and ``revstore --help`` loads this module.
    from revstore.interfaces.transport import ServeOptions
    from revstore_member.api.http import HttpRoutes
    from revstore_member.api.service import Services
    from revstore_member.replica.components import Component
    from revstore_member.replica.peers.peering import PeerSettings
    from revstore_member.replica.replica import Replica
    from revstore_member.replica.settings import MemberSettings
    from revstore_member.replica.startup.start import JoinInfo
    from revstore_member.server.asyncio_shell import AsyncNode
    from revstore_member.server.config.builder import ConfigBuilder
    from revstore_member.server.config.flags import ServerConfig
    from revstore_member.server.config.setting import Setting
    from revstore_member.server.initial_restore import Restore
    from revstore_member.server.metric_families import Family

PROJECT = "revstore_member"
hookspec = pluggy.HookspecMarker(PROJECT)
hookimpl = pluggy.HookimplMarker(PROJECT)


class FeatureSettings(msgspec.Struct, frozen=True):
    """A feature's flags. Each is also a variable and a key in configuration files."""

    by_flag: Mapping[str, Setting]
    check: Callable[[ConfigBuilder], None] | None = None
    """Derives values and reports bad combinations, before the server's own checks."""


class Setup(msgspec.Struct, frozen=True):
    """What a server was started with."""

    settings: MemberSettings
    plugins: PluginManager = msgspec.field(default_factory=PluginManager)
    peers: PeerSettings | None = None
    """None if the consensus is for a single member."""
    flags: Mapping[str, Any] = {}
    """The value of every setting, by flag name."""
    restore: Restore | None = None
    """None unless the server may restore its directory once it has started."""

    @property
    def has_external_log(self) -> bool:
        consensus = self.plugins.find("consensus", self.settings.consensus.name)
        return consensus.capabilities.external_log


class Opening(msgspec.Struct, frozen=True):
    """How the member's directory is about to be opened."""

    settings: MemberSettings
    joining: JoinInfo | None = None
    """Identifies a member without data; by default, the peers are asked."""
    is_force_chosen: bool = False
    """True if ``force_new_cluster`` is the operator's choice for this very start."""
    can_rejoin: bool = False
    """True if the member joins again by itself after a removal."""


class Preparation:
    """A step before each opening of the directory, of which a repair causes another."""

    def handles_earlier_damage(self) -> bool:
        """Return True to skip the repair that a note on earlier damage would begin."""
        return False

    async def prepare(self, opening: Opening) -> Opening:
        """Do what must precede the opening, and return it with any changes."""
        return opening

    def on_opened(self) -> None:
        """Called once the data is open, before any peer is contacted."""


class Starting(msgspec.Struct, frozen=True):
    """The member does not serve yet."""

    node: Callable[[], AsyncNode | None]
    """Returns the member once its data is open."""
    rejection: str = "revstore: this member is starting; see its /readyz"
    """The message with which to fail a client's request."""


class Repairing(msgspec.Struct, frozen=True):
    """The member is closed, because its data is damaged."""

    damage: Exception
    repairs: int
    """The number of repairs that this process has made."""
    rejection: str = "revstore: this member is repairing its data; use another one"


class Serving(msgspec.Struct, frozen=True):
    """The member serves its clients."""

    node: AsyncNode
    table: Services
    repairs: int = 0


Phase = Starting | Repairing | Serving


@hookspec
def add_settings() -> FeatureSettings | None:
    """Return the feature's flags."""


@hookspec(firstresult=True)
def complete_config(config: ServerConfig) -> ServerConfig | None:
    """Return the configuration with what had to be looked up, or None to keep it.

    It is called before the server has a loop, and may block. Once a feature has returned
    a configuration, the later ones are not asked.
    """


@hookspec
def prepare_member(setup: Setup) -> Preparation | None:
    """Return the feature's step before the directory is opened. Raises: ConfigError."""


@hookspec
def attach_member(
    replica: Replica, setup: Setup, opening: Opening
) -> Sequence[Component] | None:
    """Return the feature's components for a member whose data has just been opened."""


@hookspec
def add_routes(
    routes: HttpRoutes,
    phase: Phase,
    setup: Setup,
    options: ServeOptions,
    serves_api: bool,
) -> None:
    """Register HTTP paths. Each phase has new routes for each listener.

    ``options`` are the listener's. ``serves_api`` is False if it is only for probes and
    metrics (``--listen-metrics-urls``).
    """


@hookspec
def collect_metrics(node: AsyncNode, table: Services) -> Iterable[Family] | None:
    """Return the feature's metrics for one scrape. Raises: StorageError."""
