"""Plugin discovery, validation and instantiation."""

from __future__ import annotations

from revstore.plugin.kinds import KINDS, Kind
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import SECRET, OptionText, Secret
from revstore.plugin.report import PluginReport

__all__ = [
    "KINDS",
    "SECRET",
    "Kind",
    "OptionText",
    "PluginManager",
    "PluginReport",
    "Secret",
]
