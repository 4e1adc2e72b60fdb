"""The policy suite."""

from __future__ import annotations

from revstore_conformance.harness import collect_checks
from revstore_conformance.policy import verdicts
from revstore_conformance.policy.harness import PolicyHarness

HARNESS = PolicyHarness
CHECKS = collect_checks(verdicts)
