"""Scenario commands. Messages that end up in the transcript match etcd's."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any

from revstore.errors import InvariantViolation, RevstoreError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    Message,
    MessageType,
    Snapshot,
)
from revstore.types import ConfState, Entry, EntryType, SnapshotMeta
from revstore_raft import step
from revstore_raft.config import NO_LIMIT, RaftConfig
from revstore_raft.membership import Changer, encode_v1, encode_v2
from revstore_raft.tracker import Tracker
from revstore_sim.scenarios import describe, quorum_commands
from revstore_sim.scenarios.cluster import ScriptedCluster
from revstore_sim.scenarios.rawnode import RawNode
from revstore_sim.scenarios.script import CommandError, Directive, ScriptError

ELECTION_TICKS = 3
HEARTBEAT_TICKS = 1
LOG_LEVELS = ("debug", "info", "warn", "error", "fatal", "none")

_TRANSITIONS = {
    "auto": ConfChangeTransition.AUTO,
    "implicit": ConfChangeTransition.JOINT_IMPLICIT,
    "explicit": ConfChangeTransition.JOINT_EXPLICIT,
}
_CONFIG_KEYS = {
    "inflight": "inflight_messages_max",
    "max-committed-size-per-ready": "committed_bytes_max",
    "prevote": "pre_vote",
    "checkquorum": "check_quorum",
    "step-down-on-removal": "step_down_on_removal",
    "max-inflight-bytes": "inflight_bytes_max",
    "max-size-per-msg": "message_bytes_max",
    "max-uncommitted-size": "uncommitted_bytes_max",
    "disable-proposal-forwarding": "forward_proposals",
    "disable-conf-change-validation": "validate_changes",
}
"""Maps add-nodes arguments to ``RaftConfig`` fields."""


class Session:
    """The state for one file. A command such as ``raft-log`` runs ``do_raft_log``."""

    def __init__(self) -> None:
        self._cluster = ScriptedCluster()
        self._write = self._cluster.write
        self._tracker = Tracker()
        """The membership for ``simple``, ``enter-joint`` and ``leave-joint``."""
        self._last_index = itertools.count()
        """Advanced by those commands, so ``next`` shows when a member was added."""

    def handle(self, directive: Directive) -> str:
        """Run a command and return its output, including any rejection message."""
        command = getattr(self, "do_" + directive.command.replace("-", "_"), None)
        if command is None:
            raise ScriptError(f"unknown command {directive.command!r}")
        self._cluster.output = ""
        try:
            command(directive)
        except InvariantViolation:
            raise
        except RevstoreError as exc:
            self._cluster.output += str(exc)
        return self._cluster.output or "ok"

    def do__breakpoint(self, directive: Directive) -> None:
        """Do nothing; this is a place to set a breakpoint."""

    def do_add_nodes(self, directive: Directive) -> None:
        known = "voters", "learners", "index", "content", "async-storage-writes"
        if unknown := directive.unknown_keys(*known, "read-only", *_CONFIG_KEYS):
            raise ScriptError(f"unknown keys {unknown}")
        settings = _parse_settings(directive)
        index = int(directive.value("index", "0"))
        conf_state = ConfState(directive.ids("voters"), directive.ids("learners"))
        meta = SnapshotMeta(index, 1 if index else 0, conf_state)
        state = Snapshot(meta, directive.value("content", "").encode())
        if state != Snapshot() and index <= 1:
            raise CommandError("index must be specified as > 1 due to bootstrap")
        asynchronous = directive.flag("async-storage-writes")
        for _ in range(directive.node()):
            config = RaftConfig(id=len(self._cluster.members) + 1, **settings)
            self._cluster.members[config.id] = RawNode(config, state, asynchronous)

    # ---- messages and work ----

    def do_deliver_msgs(self, directive: Directive) -> None:
        name = directive.value("type", "")
        kind = describe.MESSAGE_TYPES.get(name)
        if name and kind is None:
            raise ScriptError(f"unknown message type {name}")
        deliver, drop = directive.nodes(), directive.ids("drop")
        if both := set(deliver) & set(drop):
            raise ScriptError(f"can't both deliver and drop msgs to {both}")
        ids = *deliver, *drop
        if not sum(self._cluster.deliver(id, kind, id in drop) for id in ids):
            self._write("no messages\n")

    def do_process_ready(self, directive: Directive) -> None:
        self._for_each(directive.nodes(), "handling Ready", self._cluster.process_ready)

    def do_process_append_thread(self, directive: Directive) -> None:
        work = partial(self._cluster.process_thread, "append")
        self._for_each(directive.nodes(), "processing append thread", work)

    def do_process_apply_thread(self, directive: Directive) -> None:
        work = partial(self._cluster.process_thread, "apply")
        self._for_each(directive.nodes(), "processing apply thread", work)

    def _for_each(self, ids: list[int], title: str, run: Callable[[int], None]) -> None:
        for id in ids:
            with self._cluster.section(id, title) if len(ids) > 1 else nullcontext():
                run(id)

    def do_stabilize(self, directive: Directive) -> None:
        quiet = self._cluster.quiet
        try:
            for level in directive.values("log-level"):
                self._set_level(level)
            self._cluster.stabilize(directive.nodes() or list(self._cluster.members))
        finally:
            self._cluster.quiet = quiet

    def do_send_snapshot(self, directive: Directive) -> None:
        source, to = self._member(directive), int(directive.positional(2)[1])
        term = source.raft.term
        message = Message(MessageType.SNAP, to, source.id, term, snapshot=source.state)
        self._cluster.messages.append(message)
        self._write(describe.message_text(message))

    # ---- input to one member ----

    def _member(self, directive: Directive) -> RawNode:
        return self._cluster.member(directive.node())

    def _step(self, directive: Directive, kind: MessageType, **fields: Any) -> None:
        step.step(self._member(directive).raft, Message(kind, **fields))

    def do_campaign(self, directive: Directive) -> None:
        self._step(directive, MessageType.HUP)

    def do_forget_leader(self, directive: Directive) -> None:
        self._step(directive, MessageType.FORGET_LEADER)

    def do_tick_election(self, directive: Directive) -> None:
        for _ in range(ELECTION_TICKS):
            step.tick(self._member(directive).raft)

    def do_tick_heartbeat(self, directive: Directive) -> None:
        for _ in range(HEARTBEAT_TICKS):
            step.tick(self._member(directive).raft)

    def do_propose(self, directive: Directive) -> None:
        entry = Entry(0, 0, directive.positional(2)[1].encode())
        self._step(directive, MessageType.PROP, entries=(entry,))

    def do_propose_conf_change(self, directive: Directive) -> None:
        if unknown := directive.unknown_keys("v1", "transition"):
            raise CommandError(f"unknown command {unknown[0]}")
        if (transition := directive.value("transition", "auto")) not in _TRANSITIONS:
            raise CommandError(f"unknown transition {transition}")
        steps = _parse_steps(directive)
        if not directive.flag("v1"):
            data = encode_v2(ConfChange(steps, _TRANSITIONS[transition]))
            entry = Entry(0, 0, data, EntryType.CONF_CHANGE_V2)
        elif len(steps) > 1 or transition != "auto":
            message = "v1 conf change can only have one operation and no transition"
            raise CommandError(message)
        elif not steps:
            raise ScriptError("a v1 change needs a step")
        else:
            entry = Entry(0, 0, encode_v1(steps[0]), EntryType.CONF_CHANGE)
        self._step(directive, MessageType.PROP, entries=(entry,))

    def do_compact(self, directive: Directive) -> None:
        self._member(directive).storage.compact(int(directive.positional(2)[1]))
        self.do_raft_log(directive)

    def do_transfer_leadership(self, directive: Directive) -> None:
        source, target = int(directive.value("from")), int(directive.value("to"))
        message = Message(MessageType.TRANSFER_LEADER, sender=target)
        step.step(self._cluster.member(source).raft, message)

    def do_report_unreachable(self, directive: Directive) -> None:
        peer = int(directive.positional(2)[1])
        self._step(directive, MessageType.UNREACHABLE, sender=peer)

    def do_report_snapshot(self, directive: Directive) -> None:
        peer, ok = int(directive.positional(2)[1]), directive.flag("ok", default=None)
        self._step(directive, MessageType.SNAP_STATUS, sender=peer, reject=not ok)

    def do_read_index(self, directive: Directive) -> None:
        entry = Entry(0, 0, directive.positional(2)[1].encode())
        self._step(directive, MessageType.READ_INDEX, entries=(entry,))

    def do_set_randomized_election_timeout(self, directive: Directive) -> None:
        ticks = int(directive.value("timeout"))
        self._member(directive).raft.randomized_election_ticks = ticks

    # ---- output ----

    def do_log_level(self, directive: Directive) -> None:
        self._set_level((directive.positional() or [""])[0])

    def _set_level(self, name: str) -> None:
        if name.lower() not in LOG_LEVELS:
            levels = ", ".join(LOG_LEVELS).upper()
            raise CommandError(f"log levels must be either of [{levels}]")
        self._cluster.quiet = name.lower() == "none"

    def do_raft_log(self, directive: Directive) -> None:
        storage = self._member(directive).storage
        first, last = storage.first_index(), storage.last_index()
        empty = f"log is empty: first index={first}, last index={last}"
        self._write(describe.entries_text(storage.entries) or empty)

    def do_raft_state(self, directive: Directive) -> None:
        for id, member in self._cluster.members.items():
            raft, role = member.raft, describe.go_name("State", member.raft.role)
            voter = "Voter" if id in raft.tracker.membership.voters() else "Non-Voter"
            self._write(f"{id}: {role} ({voter}) Term:{raft.term} Lead:{raft.leader}\n")

    def do_status(self, directive: Directive) -> None:
        raft = self._member(directive).raft
        if raft.leader == raft.id:
            self._write(describe.progress_map_text(raft.tracker.members))

    # ---- quorums and membership changes, without a cluster ----

    def do_committed(self, directive: Directive) -> None:
        self._write(quorum_commands.committed(directive))

    def do_vote(self, directive: Directive) -> None:
        self._write(quorum_commands.vote(directive))

    def _change_membership(self, directive: Directive) -> None:
        tracker, index = self._tracker, next(self._last_index)
        changer = Changer(tracker.membership, tracker.progress, index, (10, NO_LIMIT))
        steps = _parse_steps(directive)
        if directive.command == "simple":
            tracker.replace(*changer.simple(steps))
        elif directive.command == "enter-joint":
            tracker.replace(*changer.enter_joint(directive.flag("autoleave"), steps))
        elif steps:
            raise CommandError("this command does not accept input")
        else:
            tracker.replace(*changer.leave_joint())
        self._write(f"{describe.membership_text(tracker.membership)}\n")
        self._write(describe.progress_map_text(tracker.members))

    do_simple = do_enter_joint = do_leave_joint = _change_membership


def _parse_settings(directive: Directive) -> dict[str, Any]:
    if (mode := directive.value("read-only", "safe")) not in ("safe", "lease-based"):
        raise CommandError(f'invalid read-only option "{mode}"')
    settings = {"election_ticks": ELECTION_TICKS, "heartbeat_ticks": HEARTBEAT_TICKS}
    for key, name in _CONFIG_KEYS.items():
        for text in directive.values(key):
            value = int(text) if text.isdecimal() else directive.flag(key)
            settings[name] = not value if key.startswith("disable-") else value
    return settings | {"lease_reads": mode == "lease-based"}


def _parse_steps(directive: Directive) -> tuple[ConfChangeSingle, ...]:
    """Parse input such as ``v1 l2 r3 u4``."""
    kinds = {letter: kind for kind, letter in describe.STEP_LETTERS.items()}
    tokens = " ".join(directive.input).split()
    for token in tokens:
        if len(token) < 2:
            raise CommandError(f"unknown token {token}")
        if token[0] not in kinds:
            raise CommandError(f"unknown input: {token}")
        if not token[1:].isdecimal():
            raise CommandError(f"{token[1:]!r} is not a member ID")
    return tuple(ConfChangeSingle(kinds[token[0]], int(token[1:])) for token in tokens)
