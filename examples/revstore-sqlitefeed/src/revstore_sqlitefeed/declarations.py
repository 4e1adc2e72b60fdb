"""The listener's flags. The one with the plugin's name enables it."""

from revstore.hookspecs import PluginFlag

FLAGS = {"sqlitefeed": PluginFlag("FILE", "Feed all changes into this SQLite file.")}
