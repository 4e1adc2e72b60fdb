"""Registers the ``sqlitefeed`` listener."""

from collections.abc import Callable, Mapping
from typing import Any

from revstore.errors import ConfigError
from revstore.hookspecs import ListenerPlugin, hookimpl
from revstore.interfaces.listener import Listener
from revstore_sqlitefeed.declarations import FLAGS


def make_listener(values: Mapping[str, Any]) -> Listener:
    """Check the flags, and open nothing yet. Raises: ConfigError."""
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_sqlitefeed.listener import SqliteFeed

    try:
        return SqliteFeed(values["sqlitefeed"])
    except TypeError:
        raise ConfigError("sqlitefeed must be the path of a file") from None


@hookimpl
def revstore_register_listener(register: Callable[[ListenerPlugin], None]) -> None:
    register(ListenerPlugin(name="sqlitefeed", flags=FLAGS, factory=make_listener))
