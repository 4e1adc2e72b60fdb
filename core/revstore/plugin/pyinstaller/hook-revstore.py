"""Bundles all that an embedded store, a shared store or a client can load."""

from __future__ import annotations

from revstore.hookspecs import GROUP, LISTENERS_GROUP
from revstore.plugin.pyinstaller import collect

UNUSED = (
    "revstore.__main__",
    "revstore.cli",
    "revstore.examples",
    "revstore.plugin.pyinstaller",
    "revstore.testing",
    "revstore_etcd",
    "revstore_commands.offline.commands",
    "revstore_postgres",
)

hiddenimports, datas = collect([GROUP, LISTENERS_GROUP], UNUSED)
