"""The consensus suite."""

from __future__ import annotations

import inspect

from revstore_conformance.consensus import clauses
from revstore_conformance.consensus.cluster import Cluster
from revstore_conformance.harness import Check, PluginUnderTest, collect_checks


class ConsensusHarness(PluginUnderTest):
    hang_clause = "C-10"

    def perform(self, check: Check) -> None:
        """Pass a three-member ``cluster``, a ``solo`` leader, or the ``plugin``."""
        (parameter,) = inspect.signature(check).parameters
        if parameter == "cluster":
            self.require(self.capabilities.multi_member, "multi_member=False")
            check(Cluster(self.plugin, 3))
        elif parameter == "solo":
            check(Cluster(self.plugin, 1).elect(1))
        else:
            check(self.plugin)


HARNESS = ConsensusHarness
CHECKS = collect_checks(clauses)
