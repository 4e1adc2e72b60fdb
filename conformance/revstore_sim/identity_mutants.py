"""A mutant for each rule of ``revstore_features.integrity.identity``; see ``mutants``."""

from __future__ import annotations

from collections.abc import Sequence

from revstore_features.integrity.identity import forced_recovery
from revstore_features.integrity.identity.copies import CopyCheck
from revstore_features.integrity.identity.copy_decision import GivenFlags
from revstore_features.integrity.identity.rejections import Rejections
from revstore_member.replica.cluster.leadership import Leadership
from revstore_sim.mutant_registry import Patch, mutant


@mutant("copies", seeds=(0,))
def original_not_recognized() -> Sequence[Patch]:
    """A copy ignores that another process responds with its ID."""
    return [(CopyCheck, "_is_original", lambda self, status: False)]


@mutant("copies", seeds=(3,))
def copy_trusts_silence() -> Sequence[Patch]:
    """A member with another token and other URLs goes on if the original is down."""
    return [(GivenFlags, "has_new_token", lambda self, recorded: False)]


@mutant("copies", seeds=(0,))
def forced_copy_keeps_its_urls() -> Sequence[Patch]:
    """A forced copy goes on listing the original's URLs as its own."""
    return [(CopyCheck, "_take_own_urls", lambda self: self._replica.release_links())]


@mutant("forcing", seeds=(0,))
def returning_member_serves() -> Sequence[Patch]:
    """A member goes on whenever it has a majority, however recent."""
    return [(forced_recovery, "had_majority", lambda recovery, survivor, removed: True)]


@mutant("forcing", seeds=(6,))
def running_majority_gives_way() -> Sequence[Patch]:
    """A forced member stops the others, even if they never lost their majority."""
    return [
        (forced_recovery, "had_majority", lambda recovery, survivor, removed: False)
    ]


@mutant("forcing", seeds=(10,))
def restart_forgets_the_majority() -> Sequence[Patch]:
    """A member counts the age of its majority from its own start."""
    return [(Leadership, "inherit_majority", lambda self, majority_s: None)]


@mutant("forcing", seeds=(6,))
def silent_survivor_is_believed() -> Sequence[Patch]:
    """A member leaves a working majority after a rejection that nobody explains."""
    return [(Rejections, "_verify", lambda self, peer: None)]


@mutant("forcing", seeds=(0,))
def returning_member_drops_writes() -> Sequence[Patch]:
    """A member starts over by itself, although its log is ahead of the survivor's."""
    return [(forced_recovery, "log_end", lambda log: (0, 0))]
