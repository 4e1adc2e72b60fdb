"""The WAL suite."""

from revstore_conformance.harness import collect_checks
from revstore_conformance.wal import (
    clauses,
    crash,
    failing_reads,
    generated,
    incomplete,
    races,
    reopening,
    sequences,
    special_contents,
    usage,
)
from revstore_conformance.wal.harness import WalHarness

HARNESS = WalHarness
CHECKS = collect_checks(
    clauses,
    generated,
    sequences,
    races,
    reopening,
    special_contents,
    usage,
    incomplete,
    failing_reads,
    crash,
)
