"""The service table, which all transports serve."""

from __future__ import annotations

from collections.abc import Iterable

from revstore.common.histogram import Durations
from revstore.errors import PluginError
from revstore.interfaces.transport import Method
from revstore_api import (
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
from revstore_api.gate import LeaderStream, guard
from revstore_replica.replica import Replica
from revstore_state.auth.hash_queue import RunHash

SERVICES = (lease, cluster, maintenance, grpc_health)


class Services(dict[str, Method]):
    """A ``ServiceTable`` whose calls pass the replica's components, then the ``gate``."""

    def __init__(self, replica: Replica) -> None:
        super().__init__()
        self._replica = replica
        self.leader_streams = set[LeaderStream]()
        self.range_durations = Durations()
        """The reading time of Range calls."""

    def add(self, methods: Iterable[Method], *, serves_learners: bool = False) -> None:
        """Raises: PluginError if a path is registered twice."""
        replica, streams = self._replica, self.leader_streams
        for method in methods:
            if method.path in self:
                raise PluginError(f"method {method.path!r} is registered twice")
            served = guard(method, replica, streams, serves_learners=serves_learners)
            for component in replica.components:
                served = component.wrap(served)
            self[method.path] = served

    def leader_lost(self) -> None:
        """Fail ``hasleader`` streams. Call after three leaderless election timeouts."""
        for stream in tuple(self.leader_streams):
            stream.leader_lost()


def build_table(
    replica: Replica,
    extra: Iterable[Method] = (),
    *,
    reflect: bool = False,
    run_hash: RunHash | None = None,
) -> Services:
    """Build a member's service table, optionally with gRPC server reflection.

    ``run_hash`` runs password hashing; the default is the replica's worker thread.

    Raises:
        PluginError: a path is registered twice.
        ConfigError: reflection needs a package that is not installed.
    """
    table = Services(replica)
    methods = kv.methods(replica, table.range_durations)
    methods += [method for service in SERVICES for method in service.methods(replica)]
    methods += watch.methods(replica)
    methods += auth.methods(replica, run_hash)
    # Lock and election calls have already passed the gate, so nested calls skip it.
    methods += concurrency.methods({method.path: method for method in methods})
    methods += extra
    if reflect:
        methods += reflection.methods([method.path for method in methods])
    table.add(methods)
    # Reflection does not list these, because they need no protobuf descriptor.
    for component in replica.components:
        table.add(component.methods(), serves_learners=True)
    return table
