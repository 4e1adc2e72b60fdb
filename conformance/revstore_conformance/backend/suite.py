"""The backend suite."""

from revstore_conformance.backend import (
    crash,
    engine_reads,
    failing_reads,
    incomplete,
    keys,
    lent_trees,
    maintenance,
    measures,
    model,
    optional,
    reads,
    reopening,
    rereads,
    sizes,
    skew,
    space,
    special_contents,
    threads,
    usage,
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
    engine_reads,
    lent_trees,
    threads,
    writes,
    reopening,
    maintenance,
    keys,
    sizes,
    skew,
    special_contents,
    space,
    measures,
    usage,
    incomplete,
    failing_reads,
    crash,
)
