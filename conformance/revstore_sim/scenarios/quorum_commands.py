"""The ``committed`` and ``vote`` commands, which test quorum decisions.

etcd's versions also cross-check each result; ``tests/plugins/raft/test_properties.py``
does that here.
"""

from __future__ import annotations

from revstore_raft.config import NO_LIMIT
from revstore_raft.tracker import (
    joint_committed,
    joint_vote,
)
from revstore_sim.scenarios.script import Directive, ScriptError


def committed(directive: Directive) -> str:
    """Return a chart of the acknowledged indexes, then the committed index."""
    acknowledged = {id: int(text) for id, text in _by_voter(directive, "idx").items()}
    incoming, outgoing = directive.ids("cfg"), directive.ids("cfgj")
    index = joint_committed(
        [acknowledged.get(voter, 0) for voter in incoming],
        [acknowledged.get(voter, 0) for voter in outgoing],
    )
    result = "\N{INFINITY}" if index == NO_LIMIT else index
    return f"{_chart({*incoming, *outgoing}, acknowledged)}{result}\n"


def vote(directive: Directive) -> str:
    texts = _by_voter(directive, "votes")
    if unknown := set(texts.values()) - {"y", "n"}:
        raise ScriptError(f"unknown votes {unknown}")
    votes = {voter: text == "y" for voter, text in texts.items()}
    incoming, outgoing = set(directive.ids("cfg")), set(directive.ids("cfgj"))
    return f"{joint_vote(incoming, outgoing, votes).value}\n"


def _by_voter(directive: Directive, key: str) -> dict[int, str]:
    """Pair the voters with the values of ``key``, skipping "_" placeholders."""
    if unknown := directive.unknown_keys("cfg", "cfgj", key):
        raise ScriptError(f"unknown keys {unknown}")
    voters = list(dict.fromkeys(directive.ids("cfg") + directive.ids("cfgj")))
    values = directive.values(key)
    if len(voters) != len(values):
        raise ScriptError(f"{len(values)} values for voters {voters}")
    return {id: text for id, text in zip(voters, values, strict=True) if text != "_"}


def _chart(voters: set[int], acknowledged: dict[int, int]) -> str:
    """Draw a bar per voter; its length is the number of voters with a lower index."""
    count = len(voters)
    if not count:
        return "<empty majority quorum>"
    indexes = sorted(acknowledged.get(voter, 0) for voter in voters)
    out = [" " * count + "    idx\n"]
    for voter in sorted(voters):
        index = acknowledged.get(voter)
        length = indexes.index(index or 0)
        bar = "?" if index is None else "x" * length + ">"
        out.append(f"{bar:<{count + 1}} {index or 0:>5}    (id={voter})\n")
    return "".join(out)
