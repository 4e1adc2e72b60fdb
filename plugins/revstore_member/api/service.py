"""The service table, which all transports serve."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from revstore.common.histogram import Durations
from revstore.errors import PluginError
from revstore.interfaces.transport import Call, Method, MethodKind
from revstore_member.api import (
    auth,
    cluster,
    concurrency,
    grpc_health,
    kv,
    lease,
    maintenance,
    reflection,
    watch,
)
from revstore_member.api.gate import LeaderStream, guard
from revstore_member.api.interception import Target
from revstore_member.api.leader_wait import LeaderWait
from revstore_member.replica.replica import Replica

SERVICES = (lease, cluster, maintenance, grpc_health)
QUOTAS_PATH = "/revstore.Quotas/Report"
"""As in ``policies.quota_report``, which a start does not load."""


class Services(dict[str, Method]):
    """A ``ServiceTable`` whose calls pass the replica's components, then the ``gate``."""

    def __init__(self, replica: Replica) -> None:
        super().__init__()
        self._replica = replica
        self.leader_streams = set[LeaderStream]()
        self.leader_wait = LeaderWait(replica)
        self.range_durations = Durations()
        """The reading time of Range calls."""
        self._targets: list[Target] = []

    def add(self, methods: Iterable[Method], *, serves_learners: bool = False) -> None:
        """Raises: PluginError if a path is registered twice."""
        replica, streams = self._replica, self.leader_streams
        for method in methods:
            if method.path in self:
                raise PluginError(f"method {method.path!r} is registered twice")
            target = Target(method, replica.components)
            self._targets.append(target)
            served = guard(
                target,
                replica,
                streams,
                self.leader_wait,
                serves_learners=serves_learners,
            )
            for component in replica.components:
                served = component.wrap(served)
            self[method.path] = served

    def without_gate(self) -> dict[str, Method]:
        """Return the methods so far, for nested calls. These pass only interceptors."""
        return {target.method.path: target.without_gate() for target in self._targets}

    def update_interceptors(self) -> None:
        for target in self._targets:
            target.update(self._replica.components)

    def leader_lost(self) -> None:
        """Fail ``hasleader`` streams. Call after three leaderless election timeouts."""
        for stream in tuple(self.leader_streams):
            stream.leader_lost()


def build_table(
    replica: Replica,
    extra: Iterable[Method] = (),
    *,
    reflect: bool = False,
    make_hashes: auth.Hashes | None = None,
    log_in_outside: auth.LogInOutside | None = None,
) -> Services:
    """Build a member's service table, optionally with gRPC server reflection.

    ``make_hashes`` is called for the first password; by default, hashes run on the
    replica's worker thread.
    ``log_in_outside`` gets the logins of names that have no password here.

    Raises:
        PluginError: a path is registered twice.
        ConfigError: reflection needs a package that is not installed.
    """
    table = Services(replica)
    methods = kv.methods(replica, table.range_durations)
    methods += [method for service in SERVICES for method in service.methods(replica)]
    methods += watch.methods(replica)
    methods += auth.methods(replica, make_hashes, log_in_outside)
    table.add(methods)
    # Lock and election calls have already passed the gate, so nested calls skip it.
    on_failure = replica.events.call_failed.notify
    table.add(concurrency.methods(table.without_gate(), replica.auth.peek, on_failure))
    table.add(extra)
    if reflect:
        table.add(reflection.methods(list(table)))
    # Reflection does not list these, because they need no protobuf descriptor.
    report = partial(_report_quotas, replica)
    table.add([Method(QUOTAS_PATH, MethodKind.UNARY, report)], serves_learners=True)
    for component in replica.components:
        table.add(component.methods(), serves_learners=True)
    replica.events.interceptors_changed.add(table.update_interceptors)
    return table


def _report_quotas(replica: Replica, call: Call, message: bytes) -> None:
    from revstore_member.api import quota_usage  # Most members never need it.

    quota_usage.serve(replica, call, message)
