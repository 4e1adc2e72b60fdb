"""The WAL suite."""

from revstore_conformance.harness import collect_checks
from revstore_conformance.wal import (
    clauses,
    crash,
    failing_reads,
    generated,
    races,
    reopening,
    sequences,
)
from revstore_conformance.wal.harness import WalHarness

HARNESS = WalHarness
CHECKS = collect_checks(
    clauses, generated, sequences, races, reopening, failing_reads, crash
)
