"""The WAL suite."""

from revstore_conformance.harness import collect_checks
from revstore_conformance.wal import clauses, crash
from revstore_conformance.wal.harness import WalHarness

HARNESS = WalHarness
CHECKS = collect_checks(clauses, crash)
