"""Simulation settings: sizes, probabilities and intervals.

Times are in simulated seconds. Intervals are the mean of an exponential distribution; 0
disables the event. Probabilities apply per event.
"""

from __future__ import annotations

from random import Random

import msgspec

CALL_BATCH_S = 0.05


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    sizes: tuple[int, ...] = (3, 5)
    """Possible sizes of the initial cluster."""
    consensus: str = "raft"
    consensus_options: tuple[tuple[str, str], ...] = ()
    batching: bool = False
    """Batch proposals with ``revstore_member.replica.serving.batching``, as a server does."""
    call_batch_s: float = 0.0
    """With ``batching``: serve the calls that arrive within this time as one batch, and
    sync a lone request on the loop, as a server with the default transport does."""
    server_seeds: float = 0.75
    """Without ``batching``: the share of seeds that run with it, and with batches of
    calls. The others pump at once, which orders events differently."""
    fault_phase_s: float = 30.0
    """Minimum duration of the fault phase."""
    operations_min: int = 1_000
    """Minimum number of client operations in the fault phase."""
    fault_phase_max_s: float = 90.0
    recovery_timeout_s: float = 40.0
    """Time allowed for recovery once the faults stop."""

    # Clients.
    kv_clients: int = 10
    think_s: float = 0.16
    """Mean pause between a client's operations."""
    client_timeout_s: float = 1.5
    watch_clients: int = 3
    lease_clients: int = 2
    groups: int = 8
    """Number of key groups; a transaction stays within one group."""
    group_keys: int = 3

    # Network between members, and between clients and members.
    delay_s: float = 0.002
    """Mean jitter per message, on top of a fixed delay of half this value."""
    loss: float = 0.01
    duplicates: float = 0.01
    reorder: float = 0.01
    """Probability of an additional delay, which reorders messages."""
    reorder_delay_s: float = 0.3
    framings: tuple[str, ...] = ("none", "tcp")
    """See ``framings.py``. "none" means datagrams; the rest are ordered connections."""
    breaks: float = 0.001
    """Probability that a connection breaks on each send."""
    flips: float = 0.0003
    """Probability of a bit flip in each chunk sent over a connection."""
    client_loss: float = 0.01
    partition_every_s: float = 8.0
    partition_s: float = 2.5
    slow_link_every_s: float = 10.0
    slow_link_s: float = 2.0
    slow_link_delay_s: float = 0.4

    # Members.
    crash_every_s: float = 5.0
    """Mean time between process or machine crashes."""
    down_s: float = 1.5
    second_power_cut: float = 0.1
    """Probability of a second power failure during or soon after startup."""
    power_cut_during_install: float = 0.15
    """Probability of a power failure during or soon after a snapshot install."""
    pause_every_s: float = 8.0
    pause_s: float = 2.5
    clock_skew: float = 0.05
    """Maximum clock skew, as a fraction."""

    # Disks.
    sync_s: float = 0.001
    """Mean jitter per WAL sync, on top of a fixed duration of half this value."""
    slow_disk_every_s: float = 10.0
    slow_disk_s: float = 2.0
    slow_disk_sync_s: float = 0.15
    stall_s: float = 0.0
    """How long a leader's disk hangs; enables ``stalls.py``, which needs calm."""
    failing_sync_every_s: float = 25.0
    failing_write_every_s: float = 40.0
    """Mean time between backend write failures."""
    lost_disk_every_s: float = 0.0
    """Mean time between disk wipes."""
    damage_every_s: float = 0.0
    """Mean time between attempts to damage a row or the log for good."""
    overlapping_damage: float = 0.0
    """Probability that an attempt goes ahead while a member is being repaired. Unless
    it is 0, disks also fill up and fail repeatedly."""
    crash_during_repair: float = 0.0
    """Probability of a power failure during a repair, and likewise of a kill."""
    corruption: float = 0.08
    """Probability that a member finds corrupted data in its WAL when it restarts."""

    # Operators.
    transfer_every_s: float = 8.0
    membership_every_s: float = 3.0
    membership_seeds: float = 1.0
    """The share of seeds in which the membership changes."""
    adds_learners: bool = True
    changes_jointly: bool = True
    pod_every_s: float = 0.0
    """Mean time between ``pod_events``; enables ``--auto-membership``."""
    copy_every_s: float = 0.0
    """Mean time between starts of a member on a copy of a disk; see ``copies.py``."""
    forces: bool = False
    """Run a forced recovery (``forcing.py``) instead of the usual phases."""
    compaction_every_s: float = 6.0

    # Member settings; small values make rare events frequent.
    heartbeat_s: float = 0.1
    election_timeout_s: float = 1.0
    snapshot_count: int = 40
    catchup_entries: int = 10
    digest_check_s: float = 3.0
    scrub_interval_s: float = 0.0
    repair_period_s: float = 15.0
    """The time within which a member repairs itself at most three times."""
    segment_bytes: int = 8 * 1024
    compaction_batch_limit: int = 50

    @property
    def is_raft(self) -> bool:
        """True if checks and faults may rely on the meaning of Raft's messages."""
        return self.consensus == "raft"

    @property
    def checks_identity(self) -> bool:
        """True if the members run ``revstore_features.integrity.identity``, as a server does."""
        return self.forces or self.copy_every_s > 0

    def for_seed(self, seed: int) -> Profile:
        """Return the profile with the mode that this seed runs in."""
        profile = self
        if Random(f"{seed}/membership").random() >= self.membership_seeds:
            profile = msgspec.structs.replace(profile, membership_every_s=0.0)
        if self.batching or Random(f"{seed}/mode").random() >= self.server_seeds:
            return profile
        return msgspec.structs.replace(
            profile, batching=True, call_batch_s=CALL_BATCH_S
        )


STANDARD = Profile(name="standard")

HARSH = Profile(
    name="harsh",
    loss=0.04,
    power_cut_during_install=0.3,
    duplicates=0.04,
    reorder=0.05,
    reorder_delay_s=0.8,
    breaks=0.005,
    flips=0.001,
    client_loss=0.03,
    partition_every_s=5.0,
    slow_link_every_s=5.0,
    crash_every_s=3.0,
    pause_every_s=5.0,
    clock_skew=0.2,
    slow_disk_every_s=5.0,
    failing_sync_every_s=15.0,
    failing_write_every_s=20.0,
    corruption=0.15,
    transfer_every_s=4.0,
    membership_every_s=2.0,
    compaction_every_s=4.0,
    snapshot_count=30,
    catchup_entries=5,
    operations_min=800,
    recovery_timeout_s=60.0,
)

CALM = Profile(
    name="calm",
    loss=0.0,
    duplicates=0.0,
    reorder=0.0,
    breaks=0.0,
    flips=0.0,
    client_loss=0.0,
    partition_every_s=0.0,
    slow_link_every_s=0.0,
    crash_every_s=0.0,
    second_power_cut=0.0,
    power_cut_during_install=0.0,
    pause_every_s=0.0,
    clock_skew=0.0,
    slow_disk_every_s=0.0,
    failing_sync_every_s=0.0,
    failing_write_every_s=0.0,
    corruption=0.0,
    transfer_every_s=0.0,
    membership_every_s=0.0,
)
"""No faults: only load, compactions and snapshots."""

SOLO = Profile(
    name="solo",
    sizes=(1,),
    consensus="solo",
    partition_every_s=0.0,
    slow_link_every_s=0.0,
    transfer_every_s=0.0,
    membership_every_s=0.0,
)
"""A single member: crashes, freezes and disk errors."""

FRAMED = Profile(name="framed", framings=("tcp", "grpc"))
"""The standard faults; all links are connections with a real transport's framing."""

BATCHED = Profile(
    name="batched", sizes=(1, 3, 3, 5), batching=True, call_batch_s=0.1, kv_clients=16
)
"""The standard faults; more clients and larger batches of calls, with every seed."""

LOSSES = Profile(name="losses", lost_disk_every_s=3.0, membership_every_s=1.5)
"""The standard faults plus permanent disk loss."""

DAMAGE = Profile(
    name="damage",
    damage_every_s=1.0,
    scrub_interval_s=8.0,
    recovery_timeout_s=60.0,
    crash_during_repair=0.05,
)
"""The standard faults plus damage to one member at a time, which must repair it."""

REPAIRS = msgspec.structs.replace(
    DAMAGE,
    name="repairs",
    sizes=(3, 3, 5),
    damage_every_s=0.7,
    crash_every_s=10.0,
    overlapping_damage=0.2,
    crash_during_repair=0.2,
    membership_seeds=0.5,
    operations_min=500,
    fault_phase_s=60.0,
    kv_clients=6,
)
"""Damage to two members at a time, within the limits of ``budget.py``."""

STALLS = msgspec.structs.replace(
    CALM,
    name="stalls",
    sizes=(1, 3, 3, 5),
    batching=True,
    clock_skew=0.05,
    stall_s=60.0,
    fault_phase_s=120.0,
    recovery_timeout_s=100.0,
    kv_clients=3,
    watch_clients=1,
    operations_min=0,
)
"""Disks that hang or crawl, and pauses, while a client keeps renewing its lease."""

ELECTIONS = msgspec.structs.replace(
    CALM,
    name="elections",
    sizes=(5,),
    partition_every_s=2.0,
    partition_s=2.0,
    transfer_every_s=3.0,
    clock_skew=0.2,
    fault_phase_s=20.0,
    operations_min=500,
    groups=2,
    think_s=0.1,
    client_timeout_s=0.4,
    watch_clients=0,
    lease_clients=0,
)
"""Frequent partitions and transfers, so that deposed leaders still get requests."""

JOINS = Profile(
    name="joins",
    sizes=(1, 3, 3, 5),
    pod_every_s=0.5,
    membership_every_s=0.0,
    crash_every_s=10.0,
    pause_every_s=20.0,
    partition_every_s=15.0,
    failing_sync_every_s=60.0,
    failing_write_every_s=60.0,
    fault_phase_s=90.0,
    operations_min=0,
    recovery_timeout_s=60.0,
    kv_clients=3,
    think_s=0.4,
    watch_clients=1,
    lease_clients=0,
)
"""Members that found, join and leave their cluster by themselves, and lose disks."""

COPIES = Profile(name="copies", copy_every_s=2.0, membership_seeds=0.5)
"""The standard faults, while copies of the members' disks start beside them."""

FORCING = msgspec.structs.replace(CALM, name="forcing", forces=True, clock_skew=0.05)
"""A forced recovery, after which the other members return, or have never been gone."""

PROFILES = {
    p.name: p
    for p in (
        *(STANDARD, HARSH, CALM, SOLO, FRAMED),
        *(LOSSES, DAMAGE, REPAIRS, BATCHED, STALLS, ELECTIONS, JOINS),
        *(COPIES, FORCING),
    )
}
