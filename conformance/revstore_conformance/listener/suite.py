"""The listener suite."""

from revstore_conformance.harness import collect_checks
from revstore_conformance.listener import calls, in_member, kills
from revstore_conformance.listener.harness import ListenerHarness

HARNESS = ListenerHarness
CHECKS = collect_checks(calls, kills, in_member)
