"""The service table, which all transports serve."""

from __future__ import annotations

from collections.abc import Iterable

from revstore.activity.monitor import Activity
from revstore.api import (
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
from revstore.api.gate import LeaderStream, guard
from revstore.errors import PluginError
from revstore.interfaces.transport import Method
from revstore.replica.replica import Replica
from revstore.state.auth.hash_queue import RunHash

SERVICES = (lease, cluster, maintenance, grpc_health)


class Services(dict[str, Method]):
    """A ``ServiceTable`` whose methods are wrapped in the ``gate`` checks."""

    def __init__(
        self,
        replica: Replica,
        methods: Iterable[Method],
        activity: Activity | None = None,
    ) -> None:
        super().__init__()
        self.activity = activity or Activity(replica)
        self.leader_streams = set[LeaderStream]()
        for method in methods:
            if method.path in self:
                raise PluginError(f"method {method.path!r} is registered twice")
            meter = self.activity.make_meter(method.path)
            self[method.path] = guard(method, replica, self.leader_streams, meter)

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
    activity = Activity(replica)
    methods = kv.methods(replica, activity.ranges)
    methods += [method for service in SERVICES for method in service.methods(replica)]
    methods += watch.methods(replica, activity.watch_streams)
    methods += auth.methods(replica, run_hash)
    # Lock and election calls have already passed the gate, so nested calls skip it.
    methods += concurrency.methods({method.path: method for method in methods})
    methods += extra
    if reflect:
        methods += reflection.methods([method.path for method in methods])
    # Reflection does not list this method, because it has no protobuf descriptor.
    methods.append(activity.method())
    return Services(replica, methods, activity)
