"""Warns that a member is filling up, and says what helps.

It warns once at each of ``LEVELS``. A level warns again only after the store has been
well below it, and then at most every few hours, so a sawtooth does not flood the log.
"""

from __future__ import annotations

from collections import deque
from math import inf, isinf

from revstore.common import logs
from revstore.common.durations import format_seconds
from revstore_member.replica.mode import Mode
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.advice import Situation, advise
from revstore_member.replica.space.consent import Consent
from revstore_member.replica.space.quota import Room, Space
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CHANGES, CURRENT

LOG = logs.get(__name__)

LEVELS = (0.7, 0.85, 0.95)
REARM_MARGIN = 0.1
REPEAT_MIN_S = 6 * 3600.0
RATE_INTERVAL_S = 5.0
RATE_SAMPLES = 120
"""The rate is that of the last ten minutes."""
RATE_SPAN_MIN_S = 0.5

VERSIONS_PER_KEY_MIN = 10
HISTORY_BYTES_MIN = 8 << 20


class SpaceWarning:
    """Watches one member."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        mode: Mode,
        store: Store,
        space: Space,
        consent: Consent,
    ) -> None:
        self._settings = settings
        self._mode = mode
        self._store = store
        self._space = space
        self._consent = consent
        self._capacity = 0.0
        self._samples: deque[tuple[float, float]] = deque(maxlen=RATE_SAMPLES)
        """Times, with the room at each."""
        self._passed: set[float] = set()
        self._warned_at = dict.fromkeys(LEVELS, -inf)
        is_bounded = consent.is_given and settings.quota_bytes > 0
        self._minds_history = not is_bounded and not settings.auto_compaction_retention
        self._first_compact_revision = store.compact_revision

    def tick(self, now: float) -> None:
        """Raises: StorageError."""
        room = self._space.room()
        if isinf(room.write_bytes):
            return
        fullness = self._measure_fullness(room)
        if fullness > LEVELS[0] - REARM_MARGIN and self._consent.is_unanimous():
            # The history makes way by itself, so only the rest can fill the store.
            fullness *= 1 - self._space.data.history_share
        if not self._samples or now >= self._samples[-1][0] + RATE_INTERVAL_S:
            self._samples.append((now, room.write_bytes))
        self._passed = {each for each in self._passed if fullness > each - REARM_MARGIN}
        reached = [each for each in LEVELS if fullness >= each]
        if not reached or reached[-1] in self._passed:
            return
        if now >= self._warned_at[reached[-1]] + REPEAT_MIN_S:
            self._passed.update(reached)
            self._warned_at.update(dict.fromkeys(reached, now))
            self._warn(room, fullness, self._estimate_seconds_left(now, room))

    def _measure_fullness(self, room: Room) -> float:
        capacity = room.write_bytes + self._space.used_bytes()
        if room.limit == "disk":
            # Other programs can take the room, however small the store is.
            capacity = max(capacity, self._capacity)
        self._capacity = capacity
        return 1 - room.write_bytes / capacity if capacity > 0 else 1.0

    def _estimate_seconds_left(self, now: float, room: Room) -> float | None:
        """Return None unless the room is seen to shrink."""
        # The rate since the last compaction predicts more than a sawtooth's average.
        since, room_then = max(self._samples, key=lambda sample: sample[1])
        if room_then <= room.write_bytes or now - since < RATE_SPAN_MIN_S:
            return None
        bytes_per_s = (room_then - room.write_bytes) / (now - since)
        return max(room.write_bytes, 0) / bytes_per_s

    def _warn(self, room: Room, fullness: float, seconds_left: float | None) -> None:
        consent = self._consent
        history_share = self._space.data.history_share
        situation = Situation(
            is_embedded=self._mode.is_embedded,
            limit=room.limit,
            history_share=history_share,
            revision=self._store.revision,
            has_retention=self._settings.auto_compaction_retention > 0,
            compacts_when_full=consent.is_given,
            objectors=consent.find_objectors() if consent.is_given else [],
        )
        limit = "its quota" if room.limit == "quota" else "its room on the disk"
        outlook = "it is not growing now"
        if seconds_left is not None:
            outlook = f"at this rate, it is full in {_format_roughly(seconds_left)}"
        elif len(self._samples) < 2:
            outlook = "its rate of growth is not known yet"
        LOG.warn(
            f"the store in {self._settings.data_dir} has used {min(fullness, 1):.0%} "
            f"of {limit}, and {history_share:.0%} of its data is history; {outlook}; "
            + advise(situation),
            room_bytes=max(round(room.write_bytes), 0),
        )

    def check_history(self) -> None:
        """Warn once if history dwarfs the data, and nothing ever compacts it.

        A store without a quota would otherwise grow in silence until its disk is short.
        """
        store = self._store
        if not self._minds_history or store.compaction_pending():
            return
        if store.compact_revision != self._first_compact_revision:
            return  # The program compacts the store by itself.
        ledger = store.layers.checked_view().ledger
        keys = ledger.tally(CURRENT).rows
        versions = ledger.tally(CHANGES).rows
        data = self._space.data
        history_bytes: float = data.history_bytes
        if not ledger.value_bytes:  # Then only the share is known.
            history_bytes = data.history_share * self._space.in_use_bytes
        is_large = history_bytes >= HISTORY_BYTES_MIN
        if is_large and versions >= VERSIONS_PER_KEY_MIN * keys:
            self._minds_history = False
            LOG.warn(
                f"the store in {self._settings.data_dir} keeps {versions} versions for "
                f"{keys} keys, and grows until it is compacted; open it with "
                'profile="cache", auto_compaction_retention, or quota_bytes and '
                'when_full="compact", or call compact()'
            )


def _format_roughly(seconds: float) -> str:
    unit_s = 3600 if seconds >= 7200 else 60 if seconds >= 120 else 1
    return format_seconds(round(seconds / unit_s) * unit_s)
