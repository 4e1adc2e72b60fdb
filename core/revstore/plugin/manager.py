"""The plugin manager, which instantiates plugins by kind and name.

Invariants:

1. Only the requested plugin's module is imported.
2. A built-in name always refers to the built-in plugin; ``all`` also lists shadowed
   plugins.
3. Any other name must be unique across distributions.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, cast, overload

from msgspec.structs import replace

from revstore.common.platform import make_durable
from revstore.common.suggest import close_matches
from revstore.errors import ConfigError, PluginError, RevstoreError, StorageError
from revstore.hookspecs import (
    BackendPlugin,
    ConsensusPlugin,
    Plugin,
    TransportPlugin,
    WalPlugin,
)
from revstore.interfaces.backend import Backend
from revstore.interfaces.consensus import Consensus, ConsensusStart
from revstore.interfaces.transport import Transport, TransportCapabilities
from revstore.interfaces.wal import Wal
from revstore.plugin.consensus_capabilities import check_membership
from revstore.plugin.kinds import ALL_KINDS, Kind, get_interface, get_kind
from revstore.plugin.load import (
    TRACE_VARIABLE,
    check_descriptor,
    load_source,
)
from revstore.plugin.options import convert_options, redact_options, safe_cause
from revstore.plugin.report import PluginReport, install_advice, missing_requirements
from revstore.plugin.sources import (
    BUILTIN,
    CORE_DISTRIBUTION,
    IN_PROCESS,
    RESTRICT_VARIABLE,
    Source,
    installed_sources,
)

if TYPE_CHECKING:
    from revstore.interfaces.authenticator import Authenticator
    from revstore.interfaces.layer import Layer
    from revstore.interfaces.policy import Policy

Options = Mapping[str, Any] | None

ETCD_SCHEMES = ("http", "https", "unix", "unixs")
"""The schemes that the chosen transport always serves."""


class PluginManager:
    """Finds, validates and instantiates plugins. Not thread-safe.

    REVSTORE_PLUGINS and REVSTORE_TRACE_PLUGINS are read from ``environ``, if given.

    The ``make_`` methods raise:
        PluginError: ``find`` failed, the driver is missing, or the factory has a bug.
        ConfigError: an option is unknown or invalid.
        StorageError: the directory or the plugin's files cannot be opened.
    """

    def __init__(self, environ: Mapping[str, str] | None = None) -> None:
        self._environ = os.environ if environ is None else environ
        self._trace = self._environ.get(TRACE_VARIABLE, "") not in ("", "0")
        self._installed: list[Source] | None = None
        self._loaded: dict[Source, list[Plugin]] = {}
        self._registered: dict[tuple[Kind, str], Plugin] = {}

    def register(self, plugin: Plugin) -> None:
        """Register an in-process plugin, for tests and embedders.

        Raises:
            PluginError: the descriptor is invalid, or its name is taken.
        """
        if not isinstance(plugin, Plugin):
            raise PluginError(f"expected a descriptor, not a {type(plugin).__name__}")
        check_descriptor(plugin, f"plugin {plugin.name!r} {IN_PROCESS}")
        kind = get_kind(plugin)
        if (kind, plugin.name) in self._registered:
            raise _name_conflict(plugin.name, [IN_PROCESS, IN_PROCESS])
        if plugin.name in BUILTIN:
            raise _name_conflict(plugin.name, [CORE_DISTRIBUTION, IN_PROCESS])
        self._registered[kind, plugin.name] = plugin

    @overload
    def find(self, kind: Literal["backend"], name: str) -> BackendPlugin: ...
    @overload
    def find(self, kind: Literal["wal"], name: str) -> WalPlugin: ...
    @overload
    def find(self, kind: Literal["consensus"], name: str) -> ConsensusPlugin: ...
    @overload
    def find(self, kind: Literal["transport"], name: str) -> TransportPlugin: ...
    @overload
    def find(self, kind: Kind, name: str) -> Plugin: ...

    def find(self, kind: Kind, name: str) -> Plugin:
        """Return a plugin's descriptor.

        Raises:
            PluginError: the plugin is missing, ambiguous, broken or of another kind.
        """
        return self._find(kind, name)[0]

    def names(self, kind: Kind) -> list[str]:
        """Return the sorted names of all plugins of one kind."""
        return sorted({report.name for report in self.all() if report.kind == kind})

    def all(self) -> list[PluginReport]:
        """List all plugins by kind and name, even unusable ones. Imports no drivers."""
        sources = self._sources()
        if not any(source.distribution == CORE_DISTRIBUTION for source in sources):
            sources = [*sources, *map(_builtin_source, BUILTIN)]  # Not installed.
        reports = [report for source in sources for report in self._report(source)]
        for (kind, name), plugin in self._registered.items():
            reports += [PluginReport(name, kind, IN_PROCESS, "", "ok", plugin.summary)]
        rank = [*ALL_KINDS, ""].index
        return sorted(reports, key=lambda r: (rank(r.kind), r.name, r.distribution))

    def convert_options(self, kind: Kind, name: str, options: Options = None) -> Any:
        """Return a plugin's validated options. Raises: PluginError, ConfigError."""
        model = self.find(kind, name).options
        return convert_options(model, options or {}, f"{kind} {name!r}")

    def redact_options(
        self, kind: Kind, name: str, options: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return options for display; all are hidden if the plugin is unusable."""
        try:
            model = self.find(kind, name).options if options else None
        except PluginError:
            model = None
        return redact_options(model, options)

    def make_backend(
        self,
        name: str,
        directory: Path,
        keyspaces: Sequence[str],
        options: Options = None,
    ) -> Backend:
        """Open a backend, creating its directory if needed."""
        return cast(Backend, self._make("backend", name, options, directory, keyspaces))

    def make_wal(
        self,
        name: str,
        directory: Path,
        metadata: bytes,
        threaded: bool,
        options: Options = None,
    ) -> Wal:
        """Open a write-ahead log, creating its directory if needed."""
        return cast(
            Wal, self._make("wal", name, options, directory, metadata, threaded)
        )

    def make_consensus(
        self, name: str, start: ConsensusStart, options: Options = None
    ) -> Consensus:
        """Create a consensus instance that can handle the stored membership."""
        consensus = cast(Consensus, self._make("consensus", name, options, start))
        check_membership(name, consensus.capabilities, start.conf_state)
        return consensus

    def transport_capabilities(self) -> Iterator[TransportCapabilities]:
        """Yield those of each transport; a broken one matters only if it is chosen."""
        for name in self.names("transport"):
            with suppress(PluginError):
                yield self.find("transport", name).capabilities

    def transport_for(self, url: str, chosen: str) -> str:
        """Return the transport that listens on a client URL, preferring the chosen one."""
        scheme = url.partition(":")[0]
        if scheme in ETCD_SCHEMES:
            return chosen
        # Next comes a transport that the scheme is named after, like "tcp" for "tcps".
        others = sorted(self.names("transport"), key=lambda n: not scheme.startswith(n))
        for name in (chosen, *others):
            # A broken plugin only matters if it is chosen, which is reported elsewhere.
            with suppress(PluginError):
                capabilities = self.find("transport", name).capabilities
                if capabilities.clients and scheme in capabilities.channel_schemes:
                    return name
        return chosen

    def make_transport(self, name: str, options: Options = None) -> Transport:
        """Create a transport without starting it."""
        return cast(Transport, self._make("transport", name, options))

    def make_policy(self, name: str, options: Options = None) -> Policy:
        """Create a policy."""
        return cast("Policy", self._make("policy", name, options))

    def make_authenticator(self, name: str, options: Options = None) -> Authenticator:
        """Create an authenticator."""
        return cast("Authenticator", self._make("authenticator", name, options))

    def make_layer(self, name: str, options: Options = None) -> Layer:
        """Create a layer."""
        return cast("Layer", self._make("layer", name, options))

    def _make(self, kind: Kind, name: str, options: Options, *args: Any) -> object:
        """Call a plugin's factory, translating any failure into a revstore error."""
        plugin, source = self._find(kind, name)
        factory: Callable[..., object] = plugin.factory
        converted = self.convert_options(kind, name, options)
        if kind in ("backend", "wal"):
            _make_directory(args[0])
        owner, advice = f"{kind} {name!r}", f"report this bug to {source.distribution}"
        try:
            instance = factory(*args, converted)
        except RevstoreError as exc:
            if safe_cause(exc) is None:
                raise exc from None
            raise
        except ImportError as exc:
            raise PluginError(
                f"{owner} needs a driver that cannot be imported ({exc}); "
                f"{install_advice(plugin, source.distribution)}"
            ) from safe_cause(exc)
        except OSError as exc:
            raise StorageError(f"{owner} cannot be opened: {exc}") from safe_cause(exc)
        except UnicodeEncodeError as exc:
            raise ConfigError(
                f"{owner} needs its directory's path and its options in UTF-8; rename "
                "the directory, or correct the option"
            ) from safe_cause(exc)
        except Exception as exc:
            cause = f"{type(exc).__name__}: {exc}"
            text = f"{owner} cannot be created: {cause}; {advice}"
            raise PluginError(text) from safe_cause(exc)
        if not isinstance(instance, interface := get_interface(kind)):
            types = f"{type(instance).__name__} instead of {interface.__name__}"
            raise PluginError(f"the factory for {owner} returned {types}; {advice}")
        return instance

    def _find(self, kind: Kind, name: str) -> tuple[Plugin, Source]:
        if kind not in ALL_KINDS:
            raise PluginError(
                f"unknown plugin kind {kind!r}; valid kinds are {', '.join(ALL_KINDS)}"
            )
        source = self._resolve(kind, name)
        if source.distribution == IN_PROCESS:
            return self._registered[kind, name], source
        plugins = self._load(source)
        for plugin in plugins:
            if get_kind(plugin) == kind:
                return plugin, source
        kinds = " and ".join(get_kind(plugin) for plugin in plugins)
        raise PluginError(f"{name!r} is a {kinds} plugin, not a {kind} plugin")

    def _resolve(self, kind: Kind, name: str) -> Source:
        """Return the plugin's source; raise unless there is exactly one."""
        if name in BUILTIN:
            return _builtin_source(name)
        matches = [source for source in self._sources() if source.name == name]
        if (kind, name) in self._registered:
            matches.append(Source(name, "", IN_PROCESS))
        if len(matches) > 1:
            raise _name_conflict(name, [source.describe() for source in matches])
        if not matches:
            raise PluginError(self._not_found_message(kind, name))
        return matches[0]

    def _sources(self) -> list[Source]:
        if self._installed is None:
            self._installed = installed_sources(self._environ)
        return self._installed

    def _load(self, source: Source) -> list[Plugin]:
        if source not in self._loaded:
            self._loaded[source] = load_source(source, trace=self._trace)
        return self._loaded[source]

    def _not_found_message(self, kind: Kind, name: str) -> str:
        known = self.names(kind)
        similar = close_matches(name, known)
        hint = f"did you mean {similar[0]!r}? " if similar else ""
        hint += f"available: {', '.join(known) or 'none'}"
        if (allowed := self._environ.get(RESTRICT_VARIABLE)) is not None:
            hint += f" ({RESTRICT_VARIABLE}={allowed!r} hides all other distributions)"
        return f"there is no {kind} plugin {name!r}; {hint}"

    def _report(self, source: Source) -> list[PluginReport]:
        builtin = source.distribution == CORE_DISTRIBUTION
        kind = BUILTIN[source.name][0] if builtin and source.name in BUILTIN else ""
        base = PluginReport(
            name=source.name,
            kind=kind,
            distribution=source.distribution,
            version=source.version,
            status="broken",
            summary="",
            module=source.module,
            builtin=builtin,
        )
        if not builtin and source.name in BUILTIN:
            detail = f"this is a built-in name; ask {source.distribution} to rename it"
            return [replace(base, status="shadowed", detail=detail)]
        providers = [s.describe() for s in self._sources() if s.name == source.name]
        if not builtin and len(providers) > 1:
            detail = str(_name_conflict(source.name, providers))
            return [replace(base, status="conflict", detail=detail)]
        try:
            return [_build_report(base, plugin) for plugin in self._load(source)]
        except PluginError as exc:
            return [replace(base, detail=str(exc))]


def _builtin_source(name: str) -> Source:
    return Source(name, BUILTIN[name][1], CORE_DISTRIBUTION)


def _make_directory(path: Path) -> None:
    try:
        make_durable(path)
    except OSError as exc:
        raise StorageError(f"the directory {path} cannot be created: {exc}") from exc


def _build_report(base: PluginReport, plugin: Plugin) -> PluginReport:
    report = replace(base, kind=get_kind(plugin), status="ok", summary=plugin.summary)
    if missing := missing_requirements(plugin, base.distribution):
        advice = install_advice(plugin, base.distribution)
        detail = f"{', '.join(missing)} is not installed; {advice}"
        return replace(report, status="driver missing", detail=detail)
    return report


def _name_conflict(name: str, distributions: Sequence[str]) -> PluginError:
    return PluginError(
        f"two plugins have the name {name!r}: from {' and from '.join(distributions)}; "
        "uninstall one of them, or allow only one with "
        f"{RESTRICT_VARIABLE}=<distribution>"
    )
