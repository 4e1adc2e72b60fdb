"""All flags of ``revstore serve``: the server's own, and its features'.

The first call loads the features. Never make it while a module is being imported,
because a feature's ``plugin.py`` may be what imports that module.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache

from revstore.errors import PluginError
from revstore_member.server import features
from revstore_member.server.config import unsupported
from revstore_member.server.config.flags import COMMAND_FLAGS, OWN_SETTINGS
from revstore_member.server.config.setting import Setting


@cache
def all_settings() -> Mapping[str, Setting]:
    """Return the settings by flag name, in the order of the help text.

    Raises: PluginError if a required feature is missing, or a flag is declared twice.
    """
    settings = dict(OWN_SETTINGS)
    for feature in features.installed().settings:
        for flag, setting in feature.by_flag.items():
            if settings.setdefault(flag, setting) is not setting:
                raise PluginError(f"the flag --{flag} is declared twice")
    # The sort is stable, so a feature's settings come at the end of their group.
    groups = [setting.group for setting in settings.values()]
    return dict(sorted(settings.items(), key=lambda item: groups.index(item[1].group)))


@cache
def known_flags() -> tuple[str, ...]:
    """Return every name that the parser knows, apart from the listener plugins'."""
    return (
        *all_settings(),
        *COMMAND_FLAGS,
        *unsupported.FLAGS,
        *unsupported.RENAMED,
        *unsupported.GATED,
        *unsupported.REMOVED,
    )
