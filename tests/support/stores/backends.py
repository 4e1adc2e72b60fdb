"""Opens a backend by its name."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

from revstore.hookspecs import BackendPlugin
from revstore.interfaces.backend import Backend
from revstore_member.state.mvcc import tables


def open_backend(name: str, directory: Path) -> Backend:
    module = import_module(f"revstore_{name}.plugin")
    plugins: list[BackendPlugin] = []
    module.revstore_register_backend(plugins.append)
    return plugins[0].factory(directory, tables.KEYSPACES, plugins[0].options())
