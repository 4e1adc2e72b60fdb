"""What one limited name has used on this member, over all its connections and logins."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from weakref import WeakSet

from revstore_features.clients.idle_streams import IdleStreams
from revstore_features.clients.refusals import Refusals
from revstore_features.clients.registry import OpenWatch
from revstore_features.clients.roles import DEFAULT_WATCHERS, REQUESTS, WATCHERS

RECOUNT_S = 0.1
"""A flood of refused watchers makes the member add up the streams only this often."""


class Account:
    """A token bucket that holds a second's requests, and the open watchers and streams."""

    def __init__(self, refusals: Refusals, now: float) -> None:
        self.refusals = refusals
        self.limits: Mapping[str, int] = {}
        self.watches = WeakSet[OpenWatch]()
        self.streams = IdleStreams(refusals)
        self._tokens = inf
        self._filled_at = now
        self._watchers = 0
        """At least the number of open watchers: not every end of one is reported."""
        self._counted_at = -inf

    def set_limits(self, limits: Mapping[str, int]) -> None:
        """Change the limits. What has been used so far still counts."""
        self.limits = limits

    @property
    def is_blocked(self) -> bool:
        """Whether waiting for a token is in vain."""
        return self.limits.get(REQUESTS) == 0

    def has_token(self, now: float) -> bool:
        rate = self.limits.get(REQUESTS)
        if rate is None:
            self._tokens = inf
            return True
        self._tokens = min(self._tokens + (now - self._filled_at) * rate, rate)
        self._filled_at = now
        return self._tokens >= 1

    def spend(self, tokens: int) -> None:
        """Take tokens. A transaction may take more than there are, and leave a debt."""
        self._tokens -= tokens

    def add_watch(self, watch: OpenWatch) -> None:
        if watch not in self.watches:
            self.watches.add(watch)
            self._watchers += watch.watchers

    def add_watchers(self, change: int) -> None:
        self._watchers += change

    def has_room_for_watcher(self, now: float) -> bool:
        watchers_max = self.limits.get(WATCHERS, DEFAULT_WATCHERS)
        if self._watchers >= watchers_max and now - self._counted_at >= RECOUNT_S:
            self._watchers = sum(watch.watchers for watch in self.watches)
            if self._watchers >= watchers_max:
                self._counted_at = now
        return self._watchers < watchers_max
