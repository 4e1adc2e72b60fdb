"""Converts ``open`` arguments to member settings."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from revstore.common import logs
from revstore.common.closing import caller_location
from revstore.common.durations import parse_seconds
from revstore.common.paths import AnyPath, absolute_path
from revstore.errors import UsageError
from revstore.plugin.kinds import NO_LAYER, Kind
from revstore.plugin.manager import PluginManager
from revstore_library.embedded.defaults import DURABLE, TEMPORARY
from revstore_library.embedded.store_thread import EmbeddedShell
from revstore_library.store.arguments import deadline_after
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.startup.manifest import (
    Manifest,
    has_data,
    layer_names,
    read_manifest,
)

if TYPE_CHECKING:
    from revstore_library.embedded.configured import Configuration
    from revstore_library.embedded.options import PluginNames
    from revstore_library.embedded.sharing.standby import StandbyShell

LOG = logs.get(__name__)

PROCESS = "process"
MEMORY = ":memory:"
"""Special path for a store that is deleted on close. Its WAL still uses files."""
RECORD_VARIABLE = "REVSTORE_RECORD"
"""``revstore bench record`` sets it to the file that it expects samples in."""
ENDPOINT = re.compile(r"://|^[^/]+:\d+$")
TUNABLE = frozenset(MemberSettings.__struct_fields__) - {
    *("data_dir", "backend", "wal", "consensus", "certificate_users"),
    *("policies", "authenticator", "layers", "listener_flags", "deployment"),
}
"""The settings that a program may change."""
CHOICES = {
    "auto_compaction_mode": ("periodic", "revision"),
    "initial_cluster_state": ("new", "existing"),
    "when_full": ("refuse", "compact"),
}
RETENTION = "auto_compaction_retention"
BARE_RETENTION_MIN_S = 60
"""A smaller number was probably meant as hours, which is its unit in a file."""


def make_shell(
    path: AnyPath | None,
    *,
    plugins: PluginManager | None = None,
    timeout_s: float | None = 0.0,
    **options: Any,
) -> EmbeddedShell:
    """Create the shell without starting it. Accepts the same arguments as ``open``."""
    deadline = deadline_after(timeout_s)
    if "call_timeout_s" in options:
        raise UsageError('call_timeout_s needs shared=True or "process"')
    temporary = path == MEMORY
    settings = _checked_settings(path, options)
    if temporary:
        from tempfile import mkdtemp  # Slow to import.

        directory = mkdtemp(prefix="revstore-")
        settings = msgspec.structs.replace(settings, data_dir=Path(directory))
    shell = EmbeddedShell(settings, plugins, caller_location(), deadline)
    shell.temporary = temporary
    return shell


def make_shared_shell(
    path: AnyPath | None,
    *,
    shared: object = True,
    plugins: PluginManager | None = None,
    timeout_s: float | None = 0.0,
    call_timeout_s: float | None = 10.0,
    **options: Any,
) -> StandbyShell:
    """Like ``make_shell``, for a shared store."""
    from revstore_library.embedded.sharing.client_shell import ClientShell
    from revstore_library.embedded.sharing.shell import SharedShell

    if isinstance(shared, str) and shared != PROCESS:  # Any true value has worked.
        LOG.warn(f'shared={shared!r} counts as True; did you mean "{PROCESS}"?')
    deadline = deadline_after(timeout_s)
    if deadline_after(call_timeout_s, "call_timeout_s") is None:
        call_timeout_s = None
    if call_timeout_s == 0:
        raise UsageError("call_timeout_s must be above 0; None waits forever")
    if path == MEMORY:
        raise UsageError(f'"{MEMORY}" cannot be shared; pass a directory')
    settings = _checked_settings(path, options)
    if settings.layers:  # A takeover reads their files, perhaps long after a ``chdir``.
        from revstore_member.replica.startup.layer_paths import with_absolute_paths

        manager = plugins or PluginManager()
        layers = tuple(with_absolute_paths(each, manager) for each in settings.layers)
        settings = msgspec.structs.replace(settings, layers=layers)
    shell_type = ClientShell if shared == PROCESS else SharedShell
    return shell_type(settings, plugins, caller_location(), deadline, call_timeout_s)


def _checked_settings(
    path: AnyPath | None, options: Mapping[str, Any]
) -> MemberSettings:
    if isinstance(path, str) and ENDPOINT.search(path):
        raise UsageError(
            f"{path!r} looks like a server address: use revstore.connect or "
            "revstore.aio.connect, or prefix it with './' if it is a directory"
        )
    settings = make_settings(path, **options)
    if settings.listener_flags:  # Most programs never need this module.
        from revstore.plugin.listeners import check_embedded

        check_embedded(settings.listener_flags)
    return settings


def make_settings(
    path: AnyPath | None,
    *,
    profile: str | None = None,
    config: AnyPath | None = None,
    backend: str | None = None,
    backend_options: Mapping[str, Any] | None = None,
    wal: str | None = None,
    wal_options: Mapping[str, Any] | None = None,
    consensus: str | None = None,
    policy: PluginNames | None = None,
    layer: PluginNames | None = None,
    **settings: Any,
) -> MemberSettings:
    """Build the settings.

    Precedence, from highest to lowest: arguments, the file, the plugins that the
    directory already uses, the profile, the defaults. With ``convert_backend``, the
    profile's backend goes before the directory's.

    Raises:
        UsageError, ConfigError: a setting is unknown, or its value is invalid.
        FormatError: the directory was written by a newer version.
    """
    flags = _take_listener_flags(settings)
    _check(settings)
    source = _configuration(profile, config)
    if path is None:
        if source is None or config is None:
            raise UsageError('open needs a path, ":memory:" or config=FILE')
        path = source.data_dir()
    directory = absolute_path(path)
    defaults = TEMPORARY if path == MEMORY else DURABLE
    chosen: dict[Kind, Any] = {"backend": backend, "wal": wal, "consensus": consensus}
    manifest = read_manifest(directory) if has_data(directory) else {}
    stored: dict[Kind, Any] = {kind: manifest.get(kind) for kind in ("backend", "wal")}
    from_profile = source.plugins(from_profile=True) if source else {}
    converts = settings.get("convert_backend", source and source.converts_backend)
    choices: list[Mapping[Kind, Any]] = [
        chosen,
        source.plugins(from_profile=False) if source else {},
        {"backend": from_profile.get("backend")} if converts else {},
        stored,
        from_profile,
        defaults.plugins,
    ]
    names = {kind: next(x[kind] for x in choices if x.get(kind)) for kind in chosen}
    is_chosen = any(choice.get("backend") for choice in choices[:2])
    wanted = from_profile.get("backend", names["backend"])
    if not is_chosen and wanted != names["backend"]:
        LOG.warn(
            f"the profile selects backend {wanted!r}, but {directory} keeps "
            f"{names['backend']!r}; convert_backend=True would convert it"
        )
    fields: dict[str, Any] = {"quota_bytes": 0}
    layers, old_layers = _choose_layers(layer, source, manifest)
    if source:
        # The file may have options for all of these layers.
        in_use = [*(each.name for each in layers), *old_layers]
        if not in_use and (layer or source.layers):
            in_use = [NO_LAYER]
        fields |= source.settings({**names, "layer": ",".join(in_use)})
    fields |= {"layers": layers, "old_layer_options": old_layers}
    if source and converts and stored["backend"]:
        fields["old_backend_options"] = source.backend_options(stored["backend"])
    if path == MEMORY:
        fields.pop("wal_dir", None)  # That directory belongs to a durable store.
    given = {"backend": backend_options, "wal": wal_options}
    for kind, name in names.items():
        options = {
            **defaults.options.get((kind, name), {}),
            **fields.get(kind, PluginChoice(name)).options,
            **(given.get(kind) or {}),
        }
        fields[kind] = PluginChoice(name, options)
    if policy is not None:
        fields["policies"] = _choices("policy", policy, fields.get("policies", ()))
    fields.pop("authenticator", None)  # A program does not log in to its own store.
    # Calls run as "root"; see ``services``.
    fields |= {**settings, "data_dir": directory, "certificate_users": True}
    fields["listener_flags"] = {**fields.get("listener_flags", {}), **flags}
    if fields.get("wal_dir") is not None:
        fields["wal_dir"] = absolute_path(fields["wal_dir"])
    if RETENTION in settings:
        by_revision = fields.get("auto_compaction_mode") == "revision"
        fields[RETENTION] = _retention(settings[RETENTION], by_revision)
    elif "auto_compaction_mode" in settings and RETENTION not in fields:
        LOG.warn(f"auto_compaction_mode has no effect without {RETENTION}")
    return MemberSettings(**fields)


def _choose_layers(
    given: PluginNames | None, source: Configuration | None, manifest: Manifest
) -> tuple[tuple[PluginChoice, ...], dict[str, dict[str, Any]]]:
    """Return the layers of the argument, the file or else the directory.

    Also returns the file's options for the directory's other layers.
    """
    stored = layer_names(manifest)
    layers = _choices("layer", given or (source and source.layers) or stored, ())
    if [layer.name for layer in layers] == [NO_LAYER]:
        layers = ()
    if source is None or not (layers or stored):
        return layers, {}
    in_file = source.layer_options({*stored, *(layer.name for layer in layers)})
    merged = [
        PluginChoice(layer.name, {**in_file.pop(layer.name), **layer.options})
        for layer in layers
    ]
    return tuple(merged), in_file


def _choices(
    keyword: str, given: PluginNames, configured: Sequence[PluginChoice]
) -> tuple[PluginChoice, ...]:
    """Convert ``policy`` or ``layer``; a plugin keeps its options from the file."""
    if isinstance(given, str):
        given = [name.strip() for name in given.split(",") if name.strip()]
    try:
        plugins = msgspec.convert(given, list[str] | dict[str, dict[str, Any]])
    except msgspec.ValidationError as exc:
        raise UsageError(
            f"{keyword} is invalid: {exc}; pass a name, a list of names, or a dict of "
            "each plugin's options by its name"
        ) from None
    if len(set(plugins)) < len(plugins):
        raise UsageError(f"{keyword} names a plugin twice")
    in_file = {choice.name: choice.options for choice in configured}
    options = plugins if isinstance(plugins, dict) else {}
    return tuple(
        PluginChoice(name, {**in_file.get(name, {}), **options.get(name, {})})
        for name in plugins
    )


def _retention(given: str | float, by_revision: bool) -> float:
    """Convert the argument to seconds or revisions. Raises: UsageError."""
    invalid = f"{RETENTION}={given!r} is invalid"
    if isinstance(given, str) and by_revision:
        raise UsageError(f"{invalid}: revision mode expects a number of revisions")
    try:
        amount = parse_seconds(given) if isinstance(given, str) else given
        msgspec.convert(amount, setting_types()[RETENTION])
    except (ValueError, msgspec.ValidationError) as exc:
        raise UsageError(f"{invalid}: {exc}") from None
    is_bare_time = not by_revision and not isinstance(given, str)
    if is_bare_time and 0 < amount < BARE_RETENTION_MIN_S:
        raise UsageError(
            f"{RETENTION}={given!r} would be seconds here, but hours in a configuration "
            f'file; write "{amount:g}h" or "{amount:g}s"'
        )
    return amount


@cache
def setting_types() -> dict[str, Any]:
    """Evaluating the annotations takes a millisecond, which most programs can skip."""
    fields = msgspec.structs.fields(MemberSettings)
    return {field.name: field.type for field in fields if field.name in TUNABLE}


def _take_listener_flags(settings: dict[str, Any]) -> dict[str, Any]:
    if settings.keys() <= TUNABLE:
        return {}
    from revstore.plugin.listeners import take_listener_flags

    return take_listener_flags(settings, TUNABLE)


def _configuration(profile: str | None, file: AnyPath | None) -> Configuration | None:
    if profile is None and file is None:
        return None
    # Most programs never need the modules that read a configuration.
    from revstore_library.embedded.configured import Configuration

    return Configuration(profile, file)


def _check(settings: Mapping[str, Any]) -> None:
    if "read_only" in settings:
        raise UsageError(
            "there is no read-only mode; to use a store from several processes, open it "
            "with shared=True in each, or use 'revstore serve' and revstore.connect"
        )
    unknown = settings.keys() - TUNABLE
    if unknown:
        raise UsageError(
            f"unknown setting {', '.join(sorted(unknown))}; "
            f"valid settings: {', '.join(sorted(TUNABLE))}"
        )
    for setting, value in settings.items():
        if setting in ("wal_dir", RETENTION):
            continue  # ``absolute_path`` and ``_retention`` check them.
        if setting in CHOICES and value not in CHOICES[setting]:
            choices = " or ".join(map(repr, CHOICES[setting]))
            raise UsageError(f"{setting}={value!r} is invalid: expected {choices}")
        try:
            msgspec.convert(value, setting_types()[setting])
        except msgspec.ValidationError as exc:
            raise UsageError(f"{setting}={value!r} is invalid: {exc}") from None
