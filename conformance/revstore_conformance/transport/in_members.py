"""The transport checks that run real members."""

from __future__ import annotations

from pathlib import Path

from revstore_conformance.harness import PluginUnderTest
from revstore_conformance.transport.harness import TransportHarness


def check_t14_works_in_members(harness: PluginUnderTest) -> None:
    """T-14: members that use this transport serve clients, and survive a kill."""
    harness.run_in_members()


def check_t14_works_in_members_with_tls(harness: TransportHarness) -> None:
    """T-14: the same holds with the TLS scheme, and certificates on every side.

    Usual cause: a scheme that is missing from ``tls_schemes``.
    """
    harness.certificates()  # A child process cannot report that it needs something.
    harness.run_in_members(run_with_tls)


def run_with_tls(harness: TransportHarness, root: Path) -> None:
    from revstore_conformance.end_to_end import run_script

    harness.members_use_tls = True
    run_script(harness, root)


if __name__ == "__main__":
    PluginUnderTest.child_main()
