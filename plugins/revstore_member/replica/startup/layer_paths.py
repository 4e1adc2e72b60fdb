"""The files that layers name in options of the type ``Path``, such as a key file.

All functions raise ConfigError or PluginError for options that cannot be used.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import asdict

from revstore.errors import ConfigError
from revstore.plugin.manager import PluginManager
from revstore_member.replica.settings import PluginChoice


def with_absolute_paths(layer: PluginChoice, plugins: PluginManager) -> PluginChoice:
    """Return a choice that names the same files after a change of directory."""
    paths = {name: f"{path}" for name, path in _paths(layer, plugins).items()}
    return PluginChoice(layer.name, {**layer.options, **paths})


def check_outside(
    layer: PluginChoice, plugins: PluginManager, cleared: Sequence[Path]
) -> None:
    """Refuse a conversion that clears a directory in which the layer has a file."""
    for path in _paths(layer, plugins).values():
        # Both a link and its target are needed.
        places = path.parent.resolve(), path.resolve()
        for directory in cleared:
            if any(place.is_relative_to(directory.resolve()) for place in places):
                raise ConfigError(
                    f"the conversion would delete {path}, which layer {layer.name!r} "
                    f"needs; move it out of {directory}"
                )


def _paths(layer: PluginChoice, plugins: PluginManager) -> dict[str, Path]:
    options = asdict(plugins.convert_options("layer", layer.name, layer.options))
    return {name: value for name, value in options.items() if isinstance(value, Path)}
