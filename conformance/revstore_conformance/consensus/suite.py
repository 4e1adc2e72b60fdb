"""The consensus suite."""

from __future__ import annotations

import inspect
from contextlib import suppress

from msgspec.structs import fields, replace

from revstore.plugin.doctor import lone_start
from revstore_conformance.consensus import (
    clauses,
    elections,
    external_copies,
    external_leadership,
    external_members,
    external_storage,
    leadership,
    membership,
    reads,
    reconfiguration,
    replication,
    schedules,
    snapshots,
)
from revstore_conformance.consensus.cluster import ModelCluster
from revstore_conformance.consensus.external_service import (
    scratch_service,
    shared_service,
)
from revstore_conformance.consensus.scenario import Scenarios
from revstore_conformance.failures import NotRun, Unsupported
from revstore_conformance.harness import (
    Check,
    MemberSetup,
    PluginUnderTest,
    collect_checks,
)


class ConsensusHarness(PluginUnderTest):
    hang_clause = "C-10"
    share = staticmethod(shared_service)

    def prepare(self) -> None:
        """Use the capabilities of an instance, as a member does."""
        with suppress(Exception):  # The check reports it.
            start = lone_start(self.capabilities.external_log)
            self.capabilities = self.instantiate(start).capabilities
            self.plugin = replace(self.plugin, capabilities=self.capabilities)

    def perform(self, check: Check) -> None:
        """Pass a three-member ``cluster``, ``scenarios``, ``solo`` or the ``plugin``.

        Checks for an external log get its ``service`` instead. A check may also ask
        for this ``harness``.
        """
        for capability in getattr(check, "capabilities", ()):
            self.require(getattr(self.capabilities, capability), f"{capability}=False")
            self._switch_on(capability)
        # Instantiate through the harness, which supplies the requested options.
        plugin = replace(self.plugin, factory=lambda start, _: self.instantiate(start))
        parameter, *others = inspect.signature(check).parameters
        extra = [self] if others else []
        if parameter == "service" or self.capabilities.external_log:
            self.require(self.capabilities.external_log, "external_log=False")
            if parameter not in ("service", "harness"):
                self._skip_local_log_check(check)
            with scratch_service(self) as service:
                check(service if parameter == "service" else self, *extra)
        elif parameter == "harness":
            check(self)
        elif parameter == "cluster":
            self.require(self.capabilities.multi_member, "multi_member=False")
            check(ModelCluster(plugin, 3, self.seed), *extra)
        elif parameter == "scenarios":
            self.require(self.capabilities.multi_member, "multi_member=False")
            with Scenarios(plugin, self) as scenarios:
                check(scenarios, *extra)
        elif parameter == "solo":
            check(ModelCluster(plugin, 1).elect(1), *extra)
        else:
            check(plugin, *extra)

    def member_setup(self) -> MemberSetup:
        members = 3 if self.capabilities.multi_member else 1
        return replace(super().member_setup(), members=members)

    def _skip_local_log_check(self, check: Check) -> None:
        """Skip a check that needs votes or local logs, but never hide a capability."""
        for capability in getattr(check, "capabilities", ()):
            if capability not in CHECKED_ON_EXTERNAL_LOGS:
                raise NotRun(f"{capability} cannot be checked on an external log")
        raise Unsupported(
            f"{self.plugin.name} declares: external_log=True, so the checks for "
            "external logs replace this one"
        )

    def _switch_on(self, capability: str) -> None:
        """Set the boolean options that are named after a capability."""
        # A lease is only safe if the leader checks its quorum.
        names = (
            (capability, "check_quorum") if capability == "lease_read" else capability
        )
        for field in fields(self.plugin.options):
            if field.type is bool and field.name.startswith(names):
                self.forced_options[field.name] = True


HARNESS = ConsensusHarness
CHECKED_ON_EXTERNAL_LOGS = {
    capability
    for check in collect_checks(external_leadership)
    for capability in getattr(check, "capabilities", ())
}
CHECKS = collect_checks(
    clauses,
    leadership,
    membership,
    elections,
    replication,
    reads,
    snapshots,
    reconfiguration,
    external_storage,
    external_members,
    external_leadership,
    external_copies,
    schedules,
)
