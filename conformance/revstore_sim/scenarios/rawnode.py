"""A member that behaves like ``RawNode`` in etcd's Raft library, with stub storage.

With synchronous storage, handling a ``Ready`` writes, applies and sends in one go.
With asynchronous storage writes, the work is sent to the append and apply threads as
messages, whose ``responses`` are delivered when it is done.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from random import Random

from revstore.interfaces.consensus import Message, MessageType, Snapshot
from revstore.types import Entry, EntryType, HardState, SnapshotMeta
from revstore_raft import changes, step
from revstore_raft.config import RaftConfig
from revstore_raft.membership import decode_change
from revstore_raft.output import Output, OutputCollector
from revstore_raft.start import make_raft
from revstore_raft.state import LOCAL_APPEND, LOCAL_APPLY
from revstore_sim.scenarios import describe
from revstore_sim.scenarios.script import CommandError
from revstore_sim.scenarios.storage import StubStorage

LOCAL_TARGETS = frozenset({LOCAL_APPEND, LOCAL_APPLY})


class RawNode:
    def __init__(self, config: RaftConfig, state: Snapshot, asynchronous: bool) -> None:
        self.id = config.id
        self.asynchronous = asynchronous
        self.state = state
        """The state machine, which concatenates all applied data."""
        self.storage = StubStorage()
        self.storage.apply_snapshot(state.meta)
        self.work: dict[str, deque[Message]] = {"append": deque(), "apply": deque()}
        """The queue for each storage thread."""
        self.raft = make_raft(
            config,
            self.storage,
            HardState(),
            state.meta.conf_state,
            state.meta.index,
            Random(config.id),
            lambda: self.state,
        )
        self.output = OutputCollector(self.raft, allow_unstable=not asynchronous)

    def receive(self, message: Message) -> None:
        """Pass a delivered message to Raft. Raises: CommandError, ProposalDropped."""
        if message.sender not in LOCAL_TARGETS:
            if message.type in step.LOCAL_TYPES:
                raise CommandError("raft: cannot step raft local message")
            is_member = message.sender in self.raft.tracker.progress
            if message.type in step.RESPONSE_TYPES and not is_member:
                raise CommandError("raft: cannot step as peer not found")
        step.step(self.raft, message)

    def handle_ready(self, write: Callable[[str], None]) -> list[Message]:
        """Print and handle the pending output; return the messages for peers."""
        output = self.output.take()
        work = self._storage_work(output)
        if self.asynchronous:
            write(describe.ready_text(output, [*output.messages, *work.values()]))
            for thread, message in work.items():
                self.work[thread].append(message)
            return output.messages
        responses = [r for message in work.values() for r in message.responses]
        messages = output.messages + [r for r in responses if r.to != self.id]
        write(describe.ready_text(output, messages))
        for message in work.values():
            self.perform(message)
        for response in responses:
            if response.to == self.id:
                step.step(self.raft, response)
        return messages

    def perform(self, work: Message) -> None:
        """Carry out a message addressed to a storage thread."""
        if work.to == LOCAL_APPLY:
            for entry in work.entries:
                self._apply(entry)
        elif work.snapshot is None:
            self.storage.append(work.entries)
        elif work.entries:
            raise CommandError("can't apply snapshot and entries at the same time")
        else:
            self.storage.apply_snapshot(work.snapshot.meta)
            self.state = work.snapshot

    def _apply(self, entry: Entry) -> None:
        conf_state, data = self.state.meta.conf_state, entry.data
        if entry.type is not EntryType.NORMAL:
            change = decode_change(entry.type, entry.data)
            conf_state, data = changes.apply(self.raft, change), change.context
        meta = SnapshotMeta(entry.index, entry.term, conf_state)
        self.state = Snapshot(meta, self.state.data + data)

    def _storage_work(self, output: Output) -> dict[str, Message]:
        work = {}
        writes = output.hard_state or output.entries or output.snapshot
        if writes or output.after_append or not self.asynchronous:
            state = output.hard_state or HardState()
            work["append"] = Message(
                MessageType.STORAGE_APPEND,
                to=LOCAL_APPEND,
                sender=self.id,
                term=state.term,
                vote=state.vote,
                commit=state.commit,
                entries=output.entries,
                snapshot=output.snapshot,
                responses=(*output.after_append, *filter(None, [output.append_done])),
            )
        if output.committed:
            message = partial(Message, entries=output.committed)
            done = message(MessageType.STORAGE_APPLY_RESP, self.id, LOCAL_APPLY)
            work["apply"] = message(
                MessageType.STORAGE_APPLY, LOCAL_APPLY, self.id, responses=(done,)
            )
        return work
