"""Registers the ``conformance`` and ``sim`` commands."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import CommandPlugin, hookimpl


@hookimpl
def revstore_register_command(register: Callable[[CommandPlugin], None]) -> None:
    register(
        CommandPlugin(
            name="conformance",
            summary="Check that a plugin satisfies its contract.",
            target="revstore_conformance.cli:conformance",
            extra="conformance",
        )
    )
    register(
        CommandPlugin(
            name="sim",
            summary="Test simulated clusters with injected faults.",
            target="revstore_sim.cli:sim",
            extra="conformance",
        )
    )
