"""The consensus suite."""

from __future__ import annotations

import inspect

from msgspec.structs import replace

from revstore_conformance.consensus import clauses
from revstore_conformance.consensus.cluster import Cluster
from revstore_conformance.harness import Check, PluginUnderTest, collect_checks


class ConsensusHarness(PluginUnderTest):
    hang_clause = "C-10"

    def perform(self, check: Check) -> None:
        """Pass a three-member ``cluster``, a ``solo`` leader, or the ``plugin``."""
        # Instantiate through the harness, which supplies the requested options.
        plugin = replace(self.plugin, factory=lambda start, _: self.instantiate(start))
        (parameter,) = inspect.signature(check).parameters
        if parameter == "cluster":
            self.require(self.capabilities.multi_member, "multi_member=False")
            check(Cluster(plugin, 3))
        elif parameter == "solo":
            check(Cluster(plugin, 1).elect(1))
        else:
            check(plugin)


HARNESS = ConsensusHarness
CHECKS = collect_checks(clauses)
