"""Formats the Raft core's output the way etcd's transcripts do."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum

from revstore.interfaces.consensus import (
    ConfChangeType,
    Message,
    MessageType,
    Snapshot,
)
from revstore.types import Entry, EntryType
from revstore_raft.membership import decode_change
from revstore_raft.output import Output
from revstore_raft.progress import Progress, ProgressState
from revstore_raft.state import LOCAL_APPEND, LOCAL_APPLY
from revstore_raft.tracker import Membership

STEP_LETTERS = {
    ConfChangeType.ADD_NODE: "v",
    ConfChangeType.ADD_LEARNER_NODE: "l",
    ConfChangeType.REMOVE_NODE: "r",
    ConfChangeType.UPDATE_NODE: "u",
}
_ESCAPES = dict(zip('\a\b\f\n\r\t\v\\"', 'abfnrtv\\"', strict=True))
_TARGETS = {0: "None", LOCAL_APPEND: "AppendThread", LOCAL_APPLY: "ApplyThread"}


def quoted(data: bytes) -> str:
    """Format bytes like Go's ``%q``."""
    out: list[str] = []
    for char in data.decode("utf-8", "surrogateescape"):
        code = ord(char)
        if char in _ESCAPES:
            out.append("\\" + _ESCAPES[char])
        elif 0xDC80 <= code <= 0xDCFF:
            out.append(f"\\x{code - 0xDC00:02x}")
        elif char.isprintable():
            out.append(char)
        elif code < 0x80:
            out.append(f"\\x{code:02x}")
        else:
            out.append(f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}")
    return f'"{"".join(out)}"'


def go_name(prefix: str, value: Enum) -> str:
    """Return etcd's name for an enum value, such as ``MsgAppResp``."""
    return prefix + value.name.title().replace("_", "")


MESSAGE_TYPES = {go_name("Msg", kind): kind for kind in MessageType}


def entry_text(entry: Entry) -> str:
    if entry.type is EntryType.NORMAL:
        text = quoted(entry.data)
    else:
        steps = decode_change(entry.type, entry.data).changes
        text = " ".join(f"{STEP_LETTERS[step.type]}{step.node_id}" for step in steps)
    kind = go_name("Entry", entry.type)
    return f"{entry.term}/{entry.index} {kind} {text}".rstrip()


def entries_text(entries: Iterable[Entry]) -> str:
    return "".join(f"{entry_text(entry)}\n" for entry in entries)


def _ids(members: Sequence[int]) -> str:
    return "[" + " ".join(map(str, members)) + "]"


def snapshot_text(snapshot: Snapshot) -> str:
    state = snapshot.meta.conf_state
    return (
        f"Index:{snapshot.meta.index} Term:{snapshot.meta.term} ConfState:"
        f"Voters:{_ids(state.voters)} VotersOutgoing:{_ids(state.voters_outgoing)} "
        f"Learners:{_ids(state.learners)} LearnersNext:{_ids(state.learners_next)} "
        f"AutoLeave:{str(state.auto_leave).lower()}"
    )


def _target(member: int) -> str:
    return _TARGETS.get(member, f"{member:x}")


def messages_text(messages: Iterable[Message], indent: str = "") -> str:
    return "".join(f"{message_text(message, indent)}\n" for message in messages)


def message_text(message: Message, indent: str = "") -> str:
    """Format a message, without a final newline."""
    kind = go_name("Msg", message.type)
    out = [
        f"{indent}{_target(message.sender)}->{_target(message.to)} {kind} "
        f"Term:{message.term} Log:{message.log_term}/{message.index}"
    ]
    if message.reject:
        out.append(f" Rejected (Hint: {message.reject_hint})")
    if message.commit:
        out.append(f" Commit:{message.commit}")
    if message.vote:
        out.append(f" Vote:{message.vote}")
    if len(message.entries) == 1:
        out.append(f" Entries:[{entry_text(message.entries[0])}]")
    elif message.entries:
        rows = "".join(f"\n{indent}  {entry_text(e)}" for e in message.entries)
        out.append(f" Entries:[{rows}\n{indent}]")
    if message.snapshot is not None and message.snapshot.meta.index:
        out.append(f"\n{indent}  Snapshot: {snapshot_text(message.snapshot)}")
    if message.responses:
        rows = messages_text(message.responses, indent + "  ")
        out.append(f" Responses:[\n{rows}{indent}]")
    return "".join(out)


def ready_text(ready: Output, messages: Sequence[Message]) -> str:
    """Format a ``Ready``; an empty one has no final newline."""
    out: list[str] = []
    if soft := ready.soft_state:
        out.append(f"Lead:{soft.leader} State:{go_name('State', soft.role)}\n")
    if hard := ready.hard_state:
        vote = f" Vote:{hard.vote}" if hard.vote else ""
        out.append(f"HardState Term:{hard.term}{vote} Commit:{hard.commit}\n")
    if ready.read_states:
        states = [f"{{{s.index} {_ids(list(s.context))}}}" for s in ready.read_states]
        out.append(f"ReadStates [{' '.join(states)}]\n")
    if ready.entries:
        out.append(f"Entries:\n{entries_text(ready.entries)}")
    if ready.snapshot is not None:
        out.append(f"Snapshot {snapshot_text(ready.snapshot)}\n")
    if ready.committed:
        out.append(f"CommittedEntries:\n{entries_text(ready.committed)}")
    if messages:
        out.append(f"Messages:\n{messages_text(messages)}")
    if not out:
        return "<empty Ready>"
    return f"Ready MustSync={str(ready.must_sync).lower()}:\n{''.join(out)}"


def progress_text(progress: Progress) -> str:
    state = go_name("State", progress.state)
    out = [f"{state} match={progress.match} next={progress.next}"]
    if progress.learner:
        out.append("learner")
    if progress.flow_paused or progress.state is ProgressState.SNAPSHOT:
        out.append("paused")
    if progress.pending_snapshot:
        out.append(f"pendingSnap={progress.pending_snapshot}")
    if not progress.recent_active:
        out.append("inactive")
    if progress.inflights.count():
        full = "[full]" if progress.inflights.full() else ""
        out.append(f"inflight={progress.inflights.count()}{full}")
    return " ".join(out)


def progress_map_text(members: Iterable[tuple[int, Progress]]) -> str:
    return "".join(f"{id}: {progress_text(progress)}\n" for id, progress in members)


def _set(members: Iterable[int]) -> str:
    return "(" + " ".join(map(str, sorted(members))) + ")"


def membership_text(membership: Membership) -> str:
    out = f"voters={_set(membership.incoming)}"
    if membership.outgoing:
        out += f"&&{_set(membership.outgoing)}"
    if membership.learners:
        out += f" learners={_set(membership.learners)}"
    if membership.learners_next:
        out += f" learners_next={_set(membership.learners_next)}"
    return out + " autoleave" if membership.auto_leave else out
