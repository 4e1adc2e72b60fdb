"""A scenario's members, the messages in flight between them, and the transcript.

Nothing happens on its own: each command performs one step.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import product

from msgspec.structs import replace

from revstore.interfaces.consensus import Message, MessageType, ProposalDropped
from revstore_sim.scenarios import describe
from revstore_sim.scenarios.rawnode import LOCAL_TARGETS, RawNode
from revstore_sim.scenarios.script import CommandError

ROUNDS_MAX = 10_000


class ScriptedCluster:
    def __init__(self) -> None:
        self.members: dict[int, RawNode] = {}
        self.messages: list[Message] = []
        self.output = ""
        self.quiet = False

    def write(self, text: str) -> None:
        if not self.quiet:
            self.output += text

    @contextmanager
    def section(self, id: int, title: str) -> Iterator[None]:
        """Write a heading and indent the output beneath it."""
        self.write(f"> {id} {title}\n")
        before, self.output = self.output, ""
        try:
            yield
        finally:
            lines = self.output.splitlines()
            self.output = before + "".join(f"  {line}\n" for line in lines)

    def member(self, id: int) -> RawNode:
        if id not in self.members:
            raise CommandError(f"unknown member {id}")
        return self.members[id]

    def process_ready(self, id: int) -> None:
        self.messages += self.member(id).handle_ready(self.write)

    def process_thread(self, thread: str, id: int) -> None:
        """Process one item queued for a member's "append" or "apply" thread."""
        member = self.member(id)
        if not member.work[thread]:
            self.write(f"no {thread} work to perform")
            return
        work = member.work[thread].popleft()
        request = replace(work, responses=())
        self.write(f"Processing:\n{describe.messages_text([request])}")
        member.perform(work)
        self.write(f"Responses:\n{describe.messages_text(work.responses)}")
        self.messages += work.responses

    def deliver(self, id: int, kind: MessageType | None, drop: bool = False) -> int:
        """Deliver or drop the messages addressed to a member; return how many."""

        def matches(message: Message) -> bool:
            # A member's messages to itself are never dropped.
            if drop and message.sender in (id, *LOCAL_TARGETS):
                return False
            return message.to == id and kind in (None, message.type)

        selected = [message for message in self.messages if matches(message)]
        self.messages = [message for message in self.messages if not matches(message)]
        for message in selected:
            text = describe.messages_text([message])
            self.write(f"dropped: {text}" if drop else text)
            if not drop:
                member = self.member(id)
                try:
                    member.receive(message)
                except (ProposalDropped, CommandError) as exc:
                    self.write(f"{exc}\n")
        return len(selected)

    def stabilize(self, ids: Sequence[int]) -> None:
        """Process these members' work and messages until they are idle."""
        for _ in range(ROUNDS_MAX):
            busy = False
            for id in ids:
                if self.member(id).output.pending():
                    busy = True
                    with self.section(id, "handling Ready"):
                        self.process_ready(id)
            for id in ids:
                if any(message.to == id for message in self.messages):
                    busy = True
                    with self.section(id, "receiving messages"):
                        self.deliver(id, None)
            for thread, id in product(("append", "apply"), ids):
                if queue := self.member(id).work[thread]:
                    busy = True
                    with self.section(id, f"processing {thread} thread"):
                        while queue:
                            self.process_thread(thread, id)
            if not busy:
                return
        raise CommandError(f"still busy after {ROUNDS_MAX} rounds")
