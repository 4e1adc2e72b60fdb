"""Correct plugins that are remote, slow or wrapped, which the suite must not blame."""

import threading
from pathlib import Path
from typing import Any

import msgspec

from revstore.hookspecs import BackendPlugin, WalPlugin, hookimpl
from revstore.plugin import PluginManager


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    engine: str = "lmdb"
    engine_options: dict[str, Any] = {}
    location: str = ""
    """Stands for a bucket or a database."""
    waits: bool = False


MAY_RETURN = threading.Event()
"""Ends the slow call of a backend that waits."""


def place(directory, options):
    return Path(options.location) if options.location else directory


def make_backend(directory, keyspaces, options):
    if options.waits:
        MAY_RETURN.wait()
    return PluginManager().make_backend(
        options.engine, place(directory, options), keyspaces, options.engine_options
    )


def make_log(directory, metadata, threaded, options):
    return PluginManager().make_wal(
        "segment", place(directory, options), metadata, threaded, options.engine_options
    )


SEGMENT = PluginManager().find("wal", "segment")
COMMON = {"summary": "Wraps a plugin.", "options": Options, "api_version": 2}
BACKEND = BackendPlugin(
    name="outside",
    capabilities=PluginManager().find("backend", "lmdb").capabilities,
    factory=make_backend,
    **COMMON,
)
LOG = WalPlugin(
    name="outside",
    capabilities=SEGMENT.capabilities,
    factory=make_log,
    small_options={"engine_options": SEGMENT.small_options},
    **COMMON,
)


@hookimpl
def revstore_register_backend(register):
    register(BACKEND)


@hookimpl
def revstore_register_wal(register):
    register(LOG)
