"""Passes server flags on to the plugin options that are declared to follow them."""

from __future__ import annotations

from revstore.config.flags import SETTINGS
from revstore.config.load import LoadedConfig
from revstore.errors import PluginError
from revstore.plugin.kinds import Kind
from revstore.plugin.manager import PluginManager
from revstore.replica.settings import PluginChoice


def plugin_choice(
    loaded: LoadedConfig, kind: Kind, plugins: PluginManager
) -> PluginChoice:
    """Return the selected plugin of one kind, with all its options."""
    name, options = loaded.config.get(kind), dict(loaded.plugin_options.get(kind, {}))
    try:
        flag_options = plugins.find(kind, name).flag_options
    except PluginError:
        # Opening the plugin reports this, unless the command does not need it.
        return PluginChoice(name, options)
    for flag, option in flag_options.items():
        if flag not in SETTINGS:
            raise PluginError(f"{kind} {name!r} follows the unknown flag --{flag}")
        if (value := loaded.config.get(flag)) != SETTINGS[flag].default:
            options[option] = value
    return PluginChoice(name, options)
