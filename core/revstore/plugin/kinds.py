"""The kinds of plugin in the entry point group ``revstore``.

A member has one plugin of each of the four ``KINDS``. It has those of the
``OPTIONAL_KINDS`` only if its configuration names them.
"""

from __future__ import annotations

from importlib import import_module
from typing import Literal

from revstore.hookspecs import (
    AuthenticatorPlugin,
    BackendPlugin,
    ConsensusPlugin,
    LayerPlugin,
    Plugin,
    PolicyPlugin,
    TransportPlugin,
    WalPlugin,
)

Kind = Literal[
    "consensus", "transport", "wal", "backend", "policy", "authenticator", "layer"
]

KINDS: tuple[Kind, ...] = ("consensus", "transport", "wal", "backend")
OPTIONAL_KINDS: tuple[Kind, ...] = ("policy", "authenticator", "layer")
ALL_KINDS = (*KINDS, *OPTIONAL_KINDS)
NO_LAYER = "none"
"""The ``layer`` that removes a directory's layers. An empty setting keeps them."""

DESCRIPTORS: dict[Kind, type[Plugin]] = {
    "consensus": ConsensusPlugin,
    "transport": TransportPlugin,
    "wal": WalPlugin,
    "backend": BackendPlugin,
    "policy": PolicyPlugin,
    "authenticator": AuthenticatorPlugin,
    "layer": LayerPlugin,
}
HOOKS = {kind: f"revstore_register_{kind}" for kind in ALL_KINDS}


def get_kind(plugin: Plugin) -> Kind:
    return next(kind for kind in ALL_KINDS if isinstance(plugin, DESCRIPTORS[kind]))


def get_interface(kind: Kind) -> type:
    """Return a kind's base class. A start does not import those that it does not use."""
    interface: type = getattr(
        import_module(f"revstore.interfaces.{kind}"), kind.capitalize()
    )
    return interface
