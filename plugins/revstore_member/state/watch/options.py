"""Watch hub options."""

from __future__ import annotations

import msgspec


class WatchOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Hub limits and intervals. The defaults match etcd's where applicable."""

    notify_interval_s: float = 600.0
    """Time between progress notifications for an idle watcher that requested them."""
    notify_jitter: float = 0.1
    """Each stream extends the interval by a random fraction, up to this much."""
    merged_bytes_max: int = 1 << 20
    """Size limit of a response that has several revisions."""
    fragment_bytes: int = 1_572_864 + 524_288
    """Size at which a response is split, if the watcher allows fragments."""
    singles_max: int = 4096
    """A watcher that falls behind still gets this many revisions one to a response, so
    that a burst of writes changes nothing for it. etcd buffers 128 for a stream."""
    live_responses_max: int = 10_000
    """Responses that one batch sends at once, besides the first of each watcher."""
    at_once_watchers_max: int = 16_384
    """A loop over more watchers runs in steps."""
    step_watchers: int = 2048
    """Watchers per step of such a loop."""
    step_matches: int = 16_384
    """Matches between events and ranges that one step looks up."""
    chunk_revisions: int = 10_000
    """Revisions of history read at a time."""
    chunk_bytes: int = 512 << 10
    chunk_bytes_per_watcher: int = 2048
    """Each response has a fixed cost, so a chunk for many different watchers is larger."""
    chunk_watchers: int = 2048
    """Watchers that share one read of the history."""
    near_revisions: int = 1000
    """Watchers this close to the newest lagging one share its turn."""
    step_events: int = 2048
    """Events matched or encoded per step."""
    step_responses: int = 512
    """Responses sent per step of a catch-up, unless one watcher has more."""
    queued_events_max: int = 200_000
    """Maximum number of events queued behind a large batch."""
