"""The backend suite."""

from revstore_conformance.backend import (
    crash,
    failing_reads,
    keys,
    maintenance,
    model,
    optional,
    reads,
    reopening,
    rereads,
    sizes,
    skew,
    threads,
    writes,
)
from revstore_conformance.backend.harness import BackendHarness
from revstore_conformance.harness import collect_checks

HARNESS = BackendHarness
# The model check goes first because it finds the shortest path to a failure.
CHECKS = collect_checks(
    model,
    reads,
    rereads,
    optional,
    threads,
    writes,
    reopening,
    maintenance,
    keys,
    sizes,
    skew,
    failing_reads,
    crash,
)
