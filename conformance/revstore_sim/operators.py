"""Simulated operators that compact, transfer leadership and change the membership.

They use the API like any client, except for joint consensus, which the API does not
offer. Every listed member is given a machine, so it does not matter if the response to
"add" is lost.
"""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.message import Message as ProtoMessage

from revstore.errors import UsageError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ProposalDropped,
)
from revstore.proto import membership_pb2, rpc_pb2
from revstore_member.replica.cluster.ids import member_id
from revstore_member.state.apply.cluster import member_context
from revstore_sim.clients import KV
from revstore_sim.cluster import Actor, SimCluster
from revstore_sim.node import Node, Reply

CLUSTER = "/etcdserverpb.Cluster/"
MAINTENANCE = "/etcdserverpb.Maintenance/"
NODES_MAX = 12
VOTERS_MAX = 5
TIMEOUT_S = 4.0


class Operators(Actor):
    def __init__(self, cluster: SimCluster) -> None:
        super().__init__(cluster, "operators")
        self._machines_added = 0
        self._removed: set[Node] = set()

    def start(self) -> None:
        self.every(self.profile.transfer_every_s, self._transfer)
        self.every(self.profile.compaction_every_s, self._compact)
        if self.profile.membership_every_s:
            self.every(self.profile.membership_every_s, self._change_membership)
            self.loop.after(1.0, self._start_new_members)
            self.loop.after(1.0, self._shut_down_removed_members)

    def _call(
        self,
        node: Node,
        path: str,
        request: ProtoMessage,
        on_success: Callable[[bytes], None] = lambda response: None,
    ) -> None:
        def done(reply: Reply) -> None:
            result = "ok" if isinstance(reply, bytes) else repr(reply)
            self.world.trace("ops", f"{path.split('/')[-1]} at {node.name}: {result}")
            if isinstance(reply, bytes):
                on_success(reply)

        self.call(node, path, request.SerializeToString(), TIMEOUT_S, done)

    def _counter(self, name: str) -> Callable[[bytes], None]:
        return lambda response: self.world.counters.update([name])

    def _transfer(self) -> None:
        if leader := self.cluster.leader():
            target = self.random.choice(leader.conf_state.voters)
            request = rpc_pb2.MoveLeaderRequest(targetID=target)
            self.world.counters["leadership transfers requested"] += 1
            on_success = self._counter("leadership transfers")
            self._call(leader, MAINTENANCE + "MoveLeader", request, on_success)

    def _compact(self) -> None:
        if (node := self.cluster.random_node(self.random)) and node.up:
            revision = node.replica.store.revision - self.random.randrange(150)
            if revision > 1:
                request = rpc_pb2.CompactionRequest(revision=revision)
                self._call(node, KV + "Compact", request, self._counter("compactions"))

    # ----- membership

    def _start_new_members(self) -> None:
        """Create a machine for each new member in any member list."""
        for node in self.cluster.running():
            for member in node.replica.members():
                if member.ID in self.cluster.by_id:
                    continue
                number = int(member.peerURLs[0].split("://m")[1].split(":")[0])
                self.world.trace(
                    "ops", f"m{number} starts on a new machine: {member.ID:x}"
                )
                self.world.counters["members added"] += 1
                self.cluster.join(member.ID, number)
        self.loop.after(0.3, self._start_new_members)

    def _shut_down_removed_members(self) -> None:
        """Shut down the machines of members that are no longer in the member list."""
        node = self.cluster.leader()
        self.loop.after(1.0, self._shut_down_removed_members)
        if node is None:
            return
        # Copy first: the response may not contain members that are added later.
        machines = list(self.cluster.nodes)

        def on_response(response: bytes) -> None:
            # Members of the outgoing configuration are needed until joint consensus
            # ends. A frozen member may return a list that is newer than the request.
            if not node.up or node.conf_state.voters_outgoing:
                return
            member_list = rpc_pb2.MemberListResponse.FromString(response)
            ids = [member.ID for member in member_list.members]
            for machine in machines:
                if machine.member_id not in ids and not machine.retired:
                    self._schedule_shutdown(machine)

        request = rpc_pb2.MemberListRequest(linearizable=True)
        self._call(node, CLUSTER + "MemberList", request, on_response)

    def _schedule_shutdown(self, node: Node) -> None:
        """Shut down a removed member once it has had time to notice its removal."""
        if node not in self._removed:
            self._removed.add(node)
            self.world.counters["members removed"] += 1
            self.loop.after(30.0 + 10 * self.random.random(), node.shut_down)

    def _replace_voters(self) -> None:
        """Replace several voters at once, by proposing a joint change directly."""
        leader = self.cluster.leader()
        if leader is None or self._machines_added >= NODES_MAX:
            return
        replica = leader.replica
        voters = leader.conf_state.voters
        if len(voters) < 3 or leader.frozen:
            return
        self._machines_added += 1
        number = 10 + self._machines_added
        urls = (f"http://m{number}:2380",)
        new_id = member_id(
            urls, replica.settings.cluster_token, int(replica.wall_now())
        )
        leaving = self.random.sample(voters, self.random.randint(1, 2))
        steps = [ConfChangeSingle(ConfChangeType.ADD_NODE, new_id)]
        steps += [ConfChangeSingle(ConfChangeType.REMOVE_NODE, id) for id in leaving]
        member = membership_pb2.Member(
            ID=new_id, raft_attributes=membership_pb2.RaftAttributes(peer_urls=urls)
        )
        transition = ConfChangeTransition.JOINT_IMPLICIT
        if self.random.random() < 0.6:
            transition = ConfChangeTransition.JOINT_EXPLICIT
            duration_s = 4.0 * self.random.random()
            self.loop.after(duration_s, self._leave_joint_consensus)
        change = ConfChange(tuple(steps), transition, member_context(member))
        if self._propose(leader, change):
            self.world.counters["joint changes proposed"] += 1
            self.world.trace("ops", f"m{number} will replace {len(leaving)} voters")

    def _propose(self, leader: Node, change: ConfChange) -> bool:
        try:
            leader.replica.consensus.propose_conf_change(change)
        except (ProposalDropped, UsageError):
            return False
        leader.request_pump()
        return True

    def _leave_joint_consensus(self) -> None:
        """Leave joint consensus explicitly if needed; repeat until the run is over."""
        leader = self.cluster.leader()
        if leader is not None and not leader.frozen:
            conf = leader.conf_state
            if conf.voters_outgoing and not conf.auto_leave:
                self._propose(leader, ConfChange())
                self.world.counters["joint consensus ended explicitly"] += 1
        joint = any(node.conf_state.voters_outgoing for node in self.cluster.running())
        if self.world.faults_enabled or joint:
            self.loop.after(2.0, self._leave_joint_consensus)

    def _change_membership(self) -> None:
        """Make one valid change: promote or add a learner, or remove a member."""
        leader = self.cluster.leader()
        if leader is None:
            return
        members = leader.replica.members()
        learners = [member for member in members if member.isLearner]
        voters = [member for member in members if not member.isLearner]
        node = leader
        if self.random.random() < 0.3:
            node = self.cluster.random_node(self.random) or leader
        draw = self.random.random()
        is_joint = self.random.random() < 0.25 and self.profile.changes_jointly
        if is_joint and len(voters) > 3:
            self._replace_voters()
        elif learners and draw < 0.7:
            promote = rpc_pb2.MemberPromoteRequest(ID=learners[0].ID)
            self._call(node, CLUSTER + "MemberPromote", promote)
        elif draw < 0.5 and len(voters) > 3:
            self._remove(node, self.random.choice(members).ID)
        elif len(voters) < VOTERS_MAX and self._machines_added < NODES_MAX:
            self._machines_added += 1
            number = 10 + self._machines_added
            add = rpc_pb2.MemberAddRequest(
                peerURLs=[f"http://m{number}:2380"],
                isLearner=self.random.random() < 0.7 and self.profile.adds_learners,
            )
            self._call(node, CLUSTER + "MemberAdd", add)
        elif len(voters) > 3:
            self._remove(node, self.random.choice(members).ID)

    def _remove(self, node: Node, target: int) -> None:
        request = rpc_pb2.MemberRemoveRequest(ID=target)
        self._call(node, CLUSTER + "MemberRemove", request)
