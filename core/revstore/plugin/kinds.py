"""The four plugin kinds."""

from __future__ import annotations

from typing import Literal

import msgspec

from revstore.hookspecs import (
    BackendPlugin,
    ConsensusPlugin,
    Plugin,
    TransportPlugin,
    WalPlugin,
)
from revstore.interfaces.backend import Backend, BackendCapabilities
from revstore.interfaces.consensus import Consensus, ConsensusCapabilities
from revstore.interfaces.transport import Transport, TransportCapabilities
from revstore.interfaces.wal import Wal, WalCapabilities

Kind = Literal["consensus", "transport", "wal", "backend"]


class KindTypes(msgspec.Struct, frozen=True):
    descriptor: type[Plugin]
    capabilities: type
    interface: type


TYPES: dict[Kind, KindTypes] = {
    "consensus": KindTypes(ConsensusPlugin, ConsensusCapabilities, Consensus),
    "transport": KindTypes(TransportPlugin, TransportCapabilities, Transport),
    "wal": KindTypes(WalPlugin, WalCapabilities, Wal),
    "backend": KindTypes(BackendPlugin, BackendCapabilities, Backend),
}
KINDS = tuple(TYPES)
HOOKS = {kind: f"revstore_register_{kind}" for kind in KINDS}


def get_kind(plugin: Plugin) -> Kind:
    return next(kind for kind in KINDS if isinstance(plugin, TYPES[kind].descriptor))
