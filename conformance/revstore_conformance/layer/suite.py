"""The layer suite."""

from revstore_conformance.harness import collect_checks
from revstore_conformance.layer import concealment, round_trips
from revstore_conformance.layer.harness import LayerHarness

HARNESS = LayerHarness
CHECKS = collect_checks(round_trips, concealment)
