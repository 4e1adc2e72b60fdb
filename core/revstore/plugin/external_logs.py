"""Opens the external log of a consensus plugin."""

from __future__ import annotations

from revstore.errors import PluginError
from revstore.interfaces.external_log import ExternalLog, ExternalLogDriver
from revstore.plugin.manager import Options, PluginManager
from revstore.plugin.report import install_advice
from revstore.plugin.sources import BUILTIN, CORE_DISTRIBUTION


def find_driver(plugins: PluginManager, name: str) -> ExternalLogDriver:
    """Return a consensus plugin's driver. Raises: PluginError."""
    driver = plugins.find("consensus", name).external_log
    if driver is None:
        raise PluginError(f"consensus {name!r} has no external_log driver")
    return driver


def open_external_log(
    plugins: PluginManager, name: str, options: Options
) -> ExternalLog:
    """Return a client that is not connected yet. Raises: PluginError, ConfigError."""
    converted = plugins.convert_options("consensus", name, options)
    try:
        return find_driver(plugins, name).open(converted)
    except ImportError as exc:
        message = f"consensus {name!r} needs a driver that cannot be imported ({exc})"
        if name in BUILTIN:
            plugin = plugins.find("consensus", name)
            message += f"; {install_advice(plugin, CORE_DISTRIBUTION)}"
        raise PluginError(message) from exc
