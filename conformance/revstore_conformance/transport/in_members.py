"""The transport check that runs real members."""

from __future__ import annotations

from revstore_conformance.harness import PluginUnderTest


def check_t14_works_in_members(harness: PluginUnderTest) -> None:
    """T-14: members that use this transport serve clients, and survive a kill."""
    harness.run_in_members()
