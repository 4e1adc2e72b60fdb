"""Registers the ``deflate`` layer."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import LayerPlugin, hookimpl
from revstore.interfaces.layer import Layer
from revstore_deflate.declarations import Options


def make_layer(options: Options) -> Layer:
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_deflate.layer import Compression

    return Compression(options.level)


@hookimpl
def revstore_register_layer(register: Callable[[LayerPlugin], None]) -> None:
    register(
        LayerPlugin(
            name="deflate",
            summary="Compresses values with zlib.",
            options=Options,
            factory=make_layer,
            api_version=2,
        )
    )
