"""The rules of ``--auto-membership``, as pure functions of the peers' reports.

A supervisor restarts a process with the same flags, even after it has lost its disk.
Suppose that A and B lose theirs while C is unreachable. With etcd's static bootstrap, A
and B would form a new cluster and serve an empty store, although C has the data.

So a process without data first *surveys* its peers: it sends one query to each known
peer URL, and gets a ``Report`` from each process that runs. Three more terms:

roster   a process's ``--initial-cluster``: the members that it is configured to want
founder  the roster's first name in alphabetical order
seat     an entry in the cluster's actual member list

The rules follow. The functions that enforce them have the reasons, and ``own`` is always
this process's own report.

1. Only the founder creates a cluster.
2. It does so only if every peer reports that it is empty: its directory has no data,
   and no sign that it ever had any. A silent peer may have data, like C above.
3. The peers include everyone that a peer names, and every sender of a query.
4. The same processes must report being empty in consecutive surveys.
5. A process without a log takes the seat that has its URL, or else a new one as a
   learner. It votes only once it has caught up.
6. A learner is promoted only once it has caught up, and that progress is on its disk.
7. A new member serves once the voters are a majority of its roster.
8. A member is removed only on request, and only if the requester's roster omits it. A
   mere restart never shrinks the cluster.
9. A removal leaves a healthy majority.
10. With authentication, a new seat needs a certificate or a listed URL (``admission``).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from revstore_features.membership.automatic.messages import (
    Proposal,
    Report,
    Roster,
    Seat,
    roster_urls,
)
from revstore_member.replica.startup.start import JoinInfo, RejoinInfo
from revstore_member.state.requests import MemberChange, MemberChangeKind

EMPTY_SURVEYS = 6
"""Consecutive surveys that must find all peers empty. Two would satisfy rule 4; the rest
give members outside the roster time to query us.
"""
RECOVERY = (
    "start the other members, or if a majority has lost its data, start the one with "
    "the newest data with --force-new-cluster-once=NUMBER (in the Helm chart, that is "
    "the pod's annotation force-new-cluster)"
)
SILENT_LEADER = (
    "the cluster has a leader, but it does not respond; check that it is reachable, and "
    "runs with --auto-membership and the same --initial-cluster-token"
)
ALL_EMPTY = (
    "every member that responds is empty, and one that is down may have the only data; "
    "start all members with the full list (with Helm, roll back a scale-down), or if "
    "there has never been any data, start over (with Helm, uninstall, delete the "
    "claims, and install)"
)

Survey = Mapping[str, Report | None]
"""The report from each URL that was asked, or None if it sent none."""


class Wait(NamedTuple):
    """Survey the peers again."""

    reason: str


class Propose(NamedTuple):
    """Send a change to the leader, then survey again."""

    leader: Report
    proposal: Proposal


class Found(NamedTuple):
    """Found (create) a cluster that has only this member."""

    nonce: int
    """A random number, which gives the cluster an ID of its own."""


class Duty(Enum):
    """A running member's next task; see ``decide_duty``."""

    PING_FOUNDER = auto()
    """Query the founder, so that it knows of this member if it ever starts empty."""
    LEAVE = auto()
    GET_PROMOTED = auto()
    SURVEY = auto()
    """Only survey the peers, whose reports say if they have removed this member."""


def founder(roster: Roster) -> str:
    """Return the name of the one member that may create the cluster."""
    return min(roster, default="")


def named_urls(report: Report) -> set[str]:
    """Return the URLs that a report adds to the next survey (rule 3).

    Suppose that a cluster has grown from A and B to A, B and C, and then A and B lose
    their disks. If A still has the old roster, it can learn from B's that it must ask C.
    """
    return roster_urls(report.roster).union(*(seat.urls for seat in report.seats))


def find_leader(survey: Survey) -> Report | None:
    return next((report for report in _reports(survey) if report.is_leader), None)


def has_leader(survey: Survey) -> bool:
    """Return whether a peer has a leader, even if that leader does not respond."""
    return any(report.is_leader or report.is_healthy for report in _reports(survey))


# ----- a member without a log


def decide_start(
    own: Report, surveys: Sequence[Survey], *, may_found: bool
) -> Wait | Propose | Found | JoinInfo:
    """Return the next step, given the recent surveys with the newest one last.

    ``may_found`` is False with ``--initial-cluster-state existing``. The first row that
    matches applies:

        the newest survey shows                     step
        ------------------------------------------  ---------------------------------
        another process at our own URL              wait
        members of several clusters                 wait
        a leader                                    take our seat, or ask for one
        members whose leader does not respond       wait
        a process that has data, or is silent       wait (rule 2)
        all empty, but not ``may_found``            wait
        all empty, but another founder              wait (rule 1)
        all empty, but not for long enough          wait (rule 4)
        otherwise                                   create the cluster
    """
    survey = surveys[-1]
    for url in own.urls:
        if (report := survey.get(url)) and report.nonce != own.nonce:
            return Wait(f"another process serves {url}; stop it, or use another URL")
    clusters = {report.cluster_id for report in _reports(survey) if report.member_id}
    if len(clusters) > 1:
        return Wait(
            "the peers belong to different clusters; empty the data directories of "
            f"those that are obsolete: {_describe_clusters(survey)}"
        )
    if leader := find_leader(survey):
        return _decide_join(own, leader)
    if has_leader(survey):
        return Wait(SILENT_LEADER)
    if obstacle := _founding_obstacle(own, survey):
        return Wait(obstacle)
    if not may_found:
        return Wait("all members are empty, but the flags require existing data")
    if not is_founder(own, survey):
        return Wait(
            f"all members are empty; {founder(own.roster)} creates the cluster if it is "
            "the first name in everyone's --initial-cluster"
        )
    if not is_confirmed(own, surveys):
        return Wait("confirming that all members are empty")
    return Found(own.nonce)


def is_founder(own: Report, survey: Survey) -> bool:
    """Return whether this process is the founder in every known roster (rule 1).

    If A's roster is A, B, C, and B's is B, C, then each is the founder of its own. Going
    by that alone, both could create a cluster.
    """
    rosters = [report.roster for report in (own, *_reports(survey))]
    founders_urls = [set(roster.get(founder(roster), ())) for roster in rosters]
    return all(urls == set(own.urls) for urls in founders_urls)


def silent_urls(own: Report, survey: Survey) -> list[str]:
    """Return the surveyed URLs that belong to no process that responded (rule 2)."""
    # A process may have several URLs. A response at one of them accounts for all.
    heard = {url for report in (own, *_reports(survey)) for url in report.urls}
    return sorted(survey.keys() - heard)


def is_confirmed(own: Report, surveys: Sequence[Survey]) -> bool:
    """Return whether there was a moment at which all peers were empty (rule 4).

    One survey that finds them all empty is not enough, because the responses are from
    different moments:

    1. B responds that it is empty.
    2. B joins C, and receives C's data.
    3. C loses its disk, restarts, and responds that it is empty. Yet B has the data.

    Each process reports a random number (``nonce``) until it restarts or becomes a
    member. So if consecutive surveys find the same numbers, these processes were all
    empty in between.
    """
    processes = [
        {report.nonce for report in (own, *_reports(survey))}
        for survey in surveys[-EMPTY_SURVEYS:]
    ]
    return processes.count(processes[-1]) == EMPTY_SURVEYS


def take_seat(seat: Seat, leader: Report) -> JoinInfo:
    """Return the IDs to start with (rule 5).

    Suppose that A and B have committed entry 100 without C, and B loses its disk. If the
    empty B voted at once, it could elect C, and entry 100 would be lost. A process cannot
    tell whether it once had a log, so ``RejoinInfo`` always makes it assume so. It then
    votes only once it has caught up (``damage.rebuild``).
    """
    return RejoinInfo(seat.id, leader.cluster_id)


def _decide_join(own: Report, leader: Report) -> Wait | Propose | JoinInfo:
    # ``own.cluster_id`` is 0, unless the data directory once had a member.
    if own.cluster_id not in (0, leader.cluster_id):
        return Wait(
            f"the data directory is from cluster {own.cluster_id:x}, but the peers run "
            f"cluster {leader.cluster_id:x}; to join them, empty it and start again"
        )
    if seat := leader.find(own.urls):
        return take_seat(seat, leader)
    change = MemberChange(MemberChangeKind.ADD, peer_urls=own.urls, is_learner=True)
    return Propose(leader, Proposal(change, leader.seats))


def _founding_obstacle(own: Report, survey: Survey) -> str:
    """Return the reason to believe that the cluster already has data, if any."""
    reports = (own, *_reports(survey))
    if holders := {url for each in reports if not each.is_empty for url in each.urls}:
        return f"{', '.join(sorted(holders))} has data, but no leader; {RECOVERY}"
    if silent := silent_urls(own, survey):
        return (
            f"{', '.join(silent)} may have data, but does not respond; start it with "
            "--auto-membership and the same --initial-cluster-token"
        )
    return ""


def _describe_clusters(survey: Survey) -> str:
    return ", ".join(
        f"{url} is in {report.cluster_id:x}"
        for url, report in survey.items()
        if report and report.member_id
    )


# ----- a member with a log


def decide_duty(
    *, is_in_roster: bool, is_learner: bool, is_healthy: bool, is_removed: bool
) -> Duty:
    """Return a running member's next task. The first row that matches applies.

    the member                    task
    ----------------------------  ---------------------
    is removed, or is told so     SURVEY
    is not in its own roster      LEAVE (rule 8)
    is a learner                  GET_PROMOTED (rule 6)
    is healthy                    PING_FOUNDER (rule 3)
    otherwise                     SURVEY

    A removed member stops once enough peers have confirmed its removal (``Removal``).
    Its surveys collect those confirmations.
    """
    if is_removed:
        return Duty.SURVEY
    if not is_in_roster:
        return Duty.LEAVE
    if is_learner:
        return Duty.GET_PROMOTED
    return Duty.PING_FOUNDER if is_healthy else Duty.SURVEY


def decide_promotion(own: Report, survey: Survey) -> Wait | Propose:
    """Return a learner's next step (rule 6). The leader checks its progress too.

    Suppose that A is the only voter, and promotes B while B has caught up only in memory.
    After a power failure, B may not vote until it has caught up again (rule 5). That
    takes a leader, and A cannot be elected without B. So ``is_healthy`` is True only
    once B's progress is on disk.
    """
    leader = find_leader(survey)
    if leader is None or not own.is_healthy:
        return Wait("this learner is catching up")
    change = MemberChange(MemberChangeKind.PROMOTE, own.member_id)
    return Propose(leader, Proposal(change, leader.seats))


def may_begin_serving(own: Report) -> bool:
    """Return whether a new member may accept clients (rule 7).

    A founder that served alone would acknowledge writes that only its own disk has.
    """
    voters = [seat.id for seat in own.seats if not seat.is_learner]
    return own.member_id in voters and len(voters) > len(own.roster) // 2


# ----- scaling down


def surplus(report: Report, roster: Roster) -> list[Seat]:
    """Return the members that a roster omits (rule 8)."""
    return [seat for seat in report.seats if not seat.is_in(roster)]


def keeps_quorum(seats: Collection[Seat], healthy: Collection[int]) -> bool:
    """Return whether most voters among ``seats`` are healthy (rule 9).

    If C is down, removing B from A, B and C would leave A without a quorum. A member is
    healthy if it has a leader and working storage, and has caught up (rule 5).
    """
    voters = {seat.id for seat in seats if not seat.is_learner}
    return len(voters.intersection(healthy)) > len(voters) // 2


def are_all_empty(survey: Survey) -> bool:
    """Return whether peers respond, and none of them has data."""
    reports = _reports(survey)
    return bool(reports) and all(report.is_empty for report in reports)


def decide_removal(
    roster: Roster, survey: Survey, only: int = 0
) -> Wait | Propose | None:
    """Return the next step to remove the members that ``roster`` omits.

    A member that removes itself passes its ID as ``only``, and leaves the others alone.
    Return None once there is nothing left to remove.
    """
    reports = _reports(survey)
    if not reports:
        return Wait(f"no member with --auto-membership responds at {', '.join(survey)}")
    if are_all_empty(survey):
        return Wait(ALL_EMPTY)
    if (leader := find_leader(survey)) is None:
        if has_leader(survey):
            return Wait(SILENT_LEADER)
        return Wait(f"there is no leader; {RECOVERY}")
    unwanted = surplus(leader, roster)
    candidates = [seat for seat in unwanted if not only or seat.id == only]
    if not candidates:
        return None
    healthy = {report.member_id for report in reports if report.is_healthy}
    # Failed members go first (False sorts before True), because they raise the quorum
    # without adding a vote. Among the healthy ones, the leader goes last.
    target = min(candidates, key=lambda s: (s.id in healthy, s.id == leader.member_id))
    after_this = [seat for seat in leader.seats if seat != target]
    after_all = [seat for seat in leader.seats if seat not in unwanted]
    # Check the end result too, so as not to begin a scale-down that cannot be finished.
    is_safe = keeps_quorum(after_this, healthy) and keeps_quorum(after_all, healthy)
    if not is_safe and not target.is_learner:
        return Wait("too few of the members that stay are healthy; start them")
    # If the target is the leader, it first hands over to one of these.
    successors = (s.id for s in after_all if s.id in healthy and not s.is_learner)
    change = MemberChange(MemberChangeKind.REMOVE, target.id)
    return Propose(leader, Proposal(change, leader.seats, next(successors, 0)))


def _reports(survey: Survey) -> list[Report]:
    return [report for report in survey.values() if report is not None]
