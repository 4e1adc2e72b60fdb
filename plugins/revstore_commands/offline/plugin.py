"""Registers ``revstore restore``, ``revstore migrate`` and ``revstore check``."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import CommandPlugin, hookimpl

COMMANDS = (
    CommandPlugin(
        name="restore",
        summary="Create a data directory from a backup or an archive.",
        target="revstore_commands.offline.commands.restore:restore",
    ),
    CommandPlugin(
        name="migrate",
        summary="Convert data from etcd or another backend.",
        target="revstore_commands.offline.commands.restore:migrate",
    ),
    CommandPlugin(
        name="check",
        summary="Verify a data directory or a backup.",
        target="revstore_commands.offline.commands.check:check",
    ),
)


@hookimpl
def revstore_register_command(register: Callable[[CommandPlugin], None]) -> None:
    for command in COMMANDS:
        register(command)
