"""Calls plugin factories, converting their exceptions to revstore errors."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from revstore.common.platform import sync_directory
from revstore.errors import PluginError, RevstoreError, StorageError
from revstore.hookspecs import Plugin
from revstore.plugin.sources import IN_PROCESS, OWN_DISTRIBUTION

Product = TypeVar("Product")


def install_advice(plugin: Plugin, distribution: str) -> str:
    """Return instructions for installing a plugin's driver, as an imperative clause."""
    if not plugin.extra:
        return f"see the documentation of {distribution}"
    if distribution == IN_PROCESS:
        distribution = OWN_DISTRIBUTION
    return f"install it with: pip install '{distribution}[{plugin.extra}]'"


def call_factory(
    owner: str,
    plugin: Plugin,
    distribution: str,
    product: type[Product],
    call: Callable[[], object],
) -> Product:
    """Run ``call`` and check that it returns an instance of ``product``.

    Raises:
        PluginError: the driver is missing, the factory failed outside its contract or
            returned something else.
        StorageError: the factory hit an OS error.
        RevstoreError: whatever the factory raises by contract.
    """
    try:
        instance = call()
    except RevstoreError:
        raise
    except ImportError as exc:
        raise PluginError(
            f"{owner} needs a driver that cannot be imported ({exc}); "
            f"{install_advice(plugin, distribution)}"
        ) from exc
    except OSError as exc:
        raise StorageError(f"{owner} cannot be opened: {exc}") from exc
    except Exception as exc:
        raise PluginError(
            f"{owner} cannot be created: {type(exc).__name__}: {exc}; this breaks the "
            f"contract of its kind, report it to {distribution}"
        ) from exc
    if not isinstance(instance, product):
        raise PluginError(
            f"the factory of {owner} returned a {type(instance).__name__}, not a "
            f"{product.__name__}; report it to {distribution}"
        )
    return instance


def make_directory(path: Path) -> None:
    """Durably create a private directory and its parents, if missing.

    Raises:
        StorageError: it cannot be created.
    """
    missing = []
    current = path
    while not current.exists():
        missing.append(current)
        current = current.parent
    try:
        for folder in reversed(missing):
            folder.mkdir(mode=0o700, exist_ok=True)
            sync_directory(folder.parent)
        if not path.is_dir():
            raise NotADirectoryError(f"{path} is not a directory")
    except OSError as exc:
        raise StorageError(f"the directory {path} cannot be created: {exc}") from exc
