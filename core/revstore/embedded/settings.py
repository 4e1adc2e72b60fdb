"""Converts ``open`` arguments to member settings."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Mapping
from typing import Any

import msgspec

from revstore.common.closing import caller_location
from revstore.common.paths import AnyPath, absolute_path
from revstore.embedded.store_thread import EmbeddedShell
from revstore.errors import UsageError
from revstore.library.arguments import deadline_after
from revstore.plugin.manager import PluginManager
from revstore.replica.settings import MemberSettings, PluginChoice
from revstore.replica.startup.datadir import manifest_backend

DEFAULT_BACKEND = "lmdb"
MEMORY = ":memory:"
"""Special path for a store that is deleted on close. Its WAL still uses files."""
ENDPOINT = re.compile(r"://|^[^/]+:\d+$")
NOT_DURABLE: Mapping[str, Any] = {"unsafe_no_fsync": True, "segment_bytes": 1 << 20}
WAL_OPTIONS: Mapping[str, Any] = {"segment_bytes": 8 << 20}
"""Smaller segments than a server's, because most embedded stores are small."""
TUNABLE = {
    field.name: field.type
    for field in msgspec.structs.fields(MemberSettings)
    if field.name
    not in ("data_dir", "backend", "wal", "consensus", "certificate_users")
}
"""The settings that a program may change, with their types."""


def make_shell(
    path: AnyPath,
    *,
    plugins: PluginManager | None = None,
    timeout_s: float | None = 0.0,
    **options: Any,
) -> EmbeddedShell:
    """Create the shell without starting it. Accepts the same arguments as ``open``."""
    deadline = deadline_after(timeout_s)
    if isinstance(path, str) and ENDPOINT.search(path):
        raise UsageError(
            f"{path!r} looks like a server address: use revstore.connect or "
            "revstore.aio.connect, or prefix it with './' if it is a directory"
        )
    temporary = path == MEMORY
    if temporary:
        options = {"backend": "memory", "wal_options": NOT_DURABLE, **options}
    settings = make_settings(path, **options)
    if temporary:
        directory = tempfile.mkdtemp(prefix="revstore-")
        settings = msgspec.structs.replace(settings, data_dir=directory)
    shell = EmbeddedShell(settings, plugins, caller_location(), deadline)
    shell.temporary = temporary
    return shell


def make_settings(
    path: AnyPath,
    *,
    backend: str | None = None,
    backend_options: Mapping[str, Any] | None = None,
    wal_options: Mapping[str, Any] | None = None,
    consensus: str = "solo",
    **settings: Any,
) -> MemberSettings:
    """Build the settings; ``backend`` defaults to the one the directory uses.

    Raises:
        UsageError: a setting is unknown, or its value is invalid.
        FormatError: the directory was written by a newer version.
    """
    if "read_only" in settings:
        raise UsageError(
            "only one process at a time can open a directory, even read-only; share it "
            "with 'revstore serve' and revstore.connect, or read a restored backup"
        )
    unknown = settings.keys() - TUNABLE.keys()
    if unknown:
        raise UsageError(
            f"unknown setting {', '.join(sorted(unknown))}; "
            f"valid settings: {', '.join(sorted(TUNABLE))}"
        )
    if settings.get("wal_dir") is not None:
        settings["wal_dir"] = absolute_path(settings["wal_dir"])
    for setting, value in settings.items():
        try:
            msgspec.convert(value, TUNABLE[setting])
        except msgspec.ValidationError as exc:
            raise UsageError(f"{setting}={value!r} is invalid: {exc}") from None
    directory = absolute_path(path)
    name = backend or manifest_backend(directory) or DEFAULT_BACKEND
    return MemberSettings(
        data_dir=directory,
        backend=PluginChoice(name, dict(backend_options or {})),
        wal=PluginChoice("segment", {**WAL_OPTIONS, **(wal_options or {})}),
        consensus=PluginChoice(consensus),
        # Calls run as "root"; see ``services``.
        certificate_users=True,
        **{"quota_bytes": 0, **settings},
    )
