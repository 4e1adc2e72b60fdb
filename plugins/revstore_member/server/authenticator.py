"""Connects the configured authenticator to a server. Loaded only if there is one."""

from __future__ import annotations

from collections.abc import Callable

from revstore.plugin.manager import PluginManager
from revstore_member.api.auth import LogInOutside
from revstore_member.api.outside_login import OutsideLogins
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import PluginChoice
from revstore_member.server.config.flags import ServerConfig
from revstore_member.server.hash_threads import run_on_thread


def prepare_authenticator(
    choice: PluginChoice, config: ServerConfig, plugins: PluginManager
) -> Callable[[Replica], LogInOutside]:
    """Create the plugin, which then serves each replica that the server opens.

    Raises: ConfigError, PluginError.
    """
    authenticator = plugins.make_authenticator(choice.name, choice.options)
    return lambda replica: (
        OutsideLogins(
            replica,
            authenticator,
            run_on_thread,
            timeout_s=config.authenticator_timeout,
            allows_root=config.authenticator_allow_root,
        ).log_in
    )
