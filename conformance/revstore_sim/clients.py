"""Key-value clients that run one operation at a time and record their history."""

from __future__ import annotations

from collections.abc import Callable

from revstore import errors
from revstore.errors import ApiError
from revstore_sim.cluster import Actor, SimCluster
from revstore_sim.linearizability import Operation
from revstore_sim.node import Node, NoResponse, Reply
from revstore_sim.requests import KvRequest, Requests

KV = "/etcdserverpb.KV/"

REJECTED = frozenset(
    e.message for e in (errors.NO_LEADER, errors.PROPOSAL_DROPPED, errors.NOT_CAPABLE)
) | {"rpc not supported for learner", "etcdserver: rpc not supported for learner"}
"""Errors that guarantee the operation was not executed."""

RETRYABLE = frozenset(
    error.message
    for error in (
        errors.INVALID_AUTH_TOKEN,
        errors.AUTH_OLD_REVISION,
        errors.NOT_SUPPORTED_FOR_LEARNER,
    )
) | {"rpc not supported for learner"}
"""Errors after which etcd's Go client retries any call."""


def is_retryable(error: ApiError) -> bool:
    """Return True if etcd's Go client retries even a write after this error.

    The member must not have executed the write; see ``docs/design/statuses.md``.
    """
    # Until its own deadline passes, the client treats these as a failure to connect.
    codes = errors.Code.CANCELLED, errors.Code.DEADLINE_EXCEEDED
    return error.code in codes or error.message in RETRYABLE


class KvClient(Actor):
    """Reads and writes random keys."""

    def __init__(self, cluster: SimCluster, number: int) -> None:
        super().__init__(cluster, f"client {number}")
        self.name = f"c{number}"
        self.history: list[Operation] = []
        self.final_write_done = False
        self._node: Node | None = None
        self._idle = True
        keys = self.profile.groups, self.profile.group_keys
        self._requests = Requests(self.name, self.random, *keys, lambda: self.loop.now)

    def start(self) -> None:
        self.loop.after(self.random.random() * 0.5, self._next)

    def final_write(self) -> None:
        """Retry a put until it is acknowledged, to prove the cluster has recovered."""

        def done(ok: bool) -> None:
            self.final_write_done = ok
            if not ok:
                self.loop.after(0.3, self.final_write)

        if self._idle and (node := self.cluster.random_node(self.random)):
            self._run(node, self._requests.put(b"k/final/" + self.name.encode()), done)
        else:
            done(False)

    def _think(self) -> None:
        self._idle = True
        self.loop.after(self.random.expovariate(1 / self.profile.think_s), self._next)

    def _next(self) -> None:
        if not self.world.faults_enabled:
            return
        self._idle = False
        if self._node is None or not self._node.up or self.random.random() < 0.02:
            self._node = self.cluster.random_node(self.random)
        if self._node is None:
            self._think()
        else:
            self._run(self._node, self._requests.choose(), lambda ok: self._think())

    def _run(
        self, node: Node, request: KvRequest, done: Callable[[bool], None]
    ) -> None:
        method, message, _ = request
        deadline = self.loop.now + self.profile.client_timeout_s

        def attempt(target: Node) -> None:
            self.call(target, KV + method, message, deadline - self.loop.now, on_reply)

        def on_reply(reply: Reply) -> None:
            if isinstance(reply, ApiError) and is_retryable(reply):
                target = self.cluster.random_node(self.random)
                if target is not None and self.loop.now < deadline:
                    self.world.counters["operations retried"] += 1
                    attempt(target)
                    return
            if operation := self._history_entry(node, request, reply):
                self.history.append(operation)
            if self.world.tracing:
                text = operation.text() if operation else f"no result: {reply!r}"
                self.world.trace(self.name, f"{text} via {node.name}")
            done(isinstance(reply, bytes))

        attempt(node)

    def _history_entry(
        self, node: Node, request: KvRequest, reply: Reply
    ) -> Operation | None:
        method, _, operation = request
        if isinstance(reply, bytes):
            self.world.counters["operations completed"] += 1
            return self._requests.finish(operation, method, reply, node.name)
        self._node = None
        rejected = isinstance(reply, ApiError) and reply.message in REJECTED
        if rejected or reply is NoResponse.NOT_CONNECTED:
            # If it took effect anyway, a read will return a value not in the history.
            self.world.counters["operations rejected"] += 1
        elif operation.writes():
            self.world.counters["operations with unknown outcome"] += 1
            return operation
        else:
            self.world.counters["reads without a response"] += 1
        return None
