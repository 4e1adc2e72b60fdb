"""Generates the events of a life, without running anything."""

from random import Random
from typing import NamedTuple

NAMES = "abc"
WEIGHTS = {
    "restart": 4,
    "replace": 1,
    "force": 3,
    "restore": 3,
    "copy": 1,
    "old_disks": 1,
    "break_archive": 2,
    "hide_archive": 2,
    "return_archive": 2,
}
"""Each is a method of ``Life``."""


class Event(NamedTuple):
    name: str
    order: str
    """The members' names; the event is about the first, or takes them in turn."""
    is_rough: bool
    """Chooses the harsher of the event's two variants."""


def plan(seed, length):
    """Return a life's events. It ends with a restore, which shows if the archive is whole."""
    random = Random(seed)
    names = random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=length - 1)
    return [
        Event(name, "".join(random.sample(NAMES, 3)), random.random() < 0.5)
        for name in [*names, "restore"]
    ]
