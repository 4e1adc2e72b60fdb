"""etcd's /health, /livez and /readyz endpoints.

They bypass the services, because probes are anonymous and must work on learners.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial

from revstore import errors
from revstore.common.alarm_names import alarm_name
from revstore.interfaces.transport_tools import TEXT
from revstore.proto import rpc_pb2
from revstore_member.api.http import HttpCall, HttpRoutes
from revstore_member.replica.replica import Replica

NO_SNIFF = {**TEXT, "x-content-type-options": "nosniff"}

OnResult = Callable[[str], None]
"""Receives the failure reason, or an empty string on success."""

Check = Callable[[Replica, OnResult], None]


def add_probes(routes: HttpRoutes, replica: Replica) -> None:
    routes.register("/health", partial(_health, replica))
    for path, checks in (("/livez", LIVENESS_CHECKS), ("/readyz", READINESS_CHECKS)):
        routes.register(path, partial(_run_checks, replica, checks))
        for name in checks:
            routes.register(
                f"{path}/{name}", partial(_run_checks, replica, {name: checks[name]})
            )


def add_damage_probes(routes: HttpRoutes, damage: Exception) -> None:
    """Register the probes of a member that is being repaired: alive, but not ready."""
    not_ready = f"[-]data_corruption failed: {damage}\n\n".encode(errors="replace")
    routes.register("/health", lambda call: _report_health(call, f"DAMAGED: {damage}"))
    for path in ("/livez", "/livez/"):
        routes.register(path, lambda call: call.respond(200, NO_SNIFF, b"ok\n"))
    for path in ("/readyz", "/readyz/"):
        routes.register(path, lambda call: call.respond(503, NO_SNIFF, not_ready))


def add_startup_probes(
    routes: HttpRoutes, opened: Callable[[], Replica | None]
) -> None:
    """Register the probes of a starting member; ``opened`` returns it once it exists."""

    def reason() -> str:
        replica = opened()
        if replica is None:
            return "opening the data directory"
        return replica.stall or ("catching up" if replica.leader else "no leader")

    def health(call: HttpCall) -> None:
        replica = opened()
        if replica is not None and (_is_serializable(call) or not replica.leader):
            _health(replica, call)
        elif call.require_get():
            _report_health(call, f"STARTING: {reason()}")

    def not_ready(call: HttpCall) -> None:
        call.respond(503, NO_SNIFF, f"[-]startup failed: {reason()}\n\n".encode())

    routes.register("/health", health)
    for path in ("/livez", "/livez/"):
        routes.register(path, lambda call: call.respond(200, NO_SNIFF, b"ok\n"))
    for path in ("/readyz", "/readyz/"):
        routes.register(path, not_ready)


def _health(replica: Replica, call: HttpCall) -> None:
    if not call.require_get():
        return
    serializable = _is_serializable(call)
    respond = partial(_report_health, call)
    alarms = [alarm_name(m.alarm) for m in replica.alarms.members()]
    if active := [name for name in alarms if name not in call.query.get("exclude", [])]:
        respond(f"ALARM {active[0]}")
    elif replica.data_mismatch:
        respond(f"OUTVOTED: {replica.data_mismatch}")
    elif not serializable and not replica.leader:
        respond("RAFT NO LEADER")
    elif not serializable and replica.stall:
        respond(f"STALLED: {replica.stall}")
    else:
        check = _local_read if serializable else _linearizable_read
        check(replica, lambda error: respond(error and f"RANGE ERROR:{error}"))


def _is_serializable(call: HttpCall) -> bool:
    return call.query.get("serializable", [""])[0] == "true"


def _report_health(call: HttpCall, reason: str) -> None:
    healthy = "false" if reason else "true"
    body = json.dumps({"health": healthy, "reason": reason}, separators=(",", ":"))
    if reason:
        call.respond(503, NO_SNIFF, f"{body}\n".encode())
    else:
        call.respond(200, TEXT, body.encode())


def _is_running(replica: Replica, on_result: OnResult) -> None:
    on_result(errors.STOPPED.message if replica.stopped else "")


def _local_read(replica: Replica, on_result: OnResult) -> None:
    on_result(errors.STOPPED.message if replica.stopped else replica.data_mismatch)


def _linearizable_read(replica: Replica, on_result: OnResult) -> None:
    if replica.stall:
        on_result(f"stalled: {replica.stall}")
    elif replica.data_mismatch:
        on_result(replica.data_mismatch)
    else:
        replica.read(lambda error: on_result("" if error is None else error.message))


def _data_corruption(replica: Replica, on_result: OnResult) -> None:
    corrupt = replica.alarms.members(rpc_pb2.CORRUPT)
    on_result("alarm activated: CORRUPT" if corrupt else replica.data_mismatch)


def _non_learner(replica: Replica, on_result: OnResult) -> None:
    on_result("not supported for learner" if replica.is_learner else "")


LIVENESS_CHECKS: dict[str, Check] = {"serializable_read": _is_running}
"""A data mismatch passes, because a restart would only interrupt the backup."""
READINESS_CHECKS: dict[str, Check] = {
    "data_corruption": _data_corruption,
    "serializable_read": _local_read,
    "linearizable_read": _linearizable_read,
    "non_learner": _non_learner,
}


def _run_checks(replica: Replica, checks: dict[str, Check], call: HttpCall) -> None:
    """Run the checks that are not excluded, then respond."""
    if not call.require_get():
        return
    excluded = call.query.get("exclude", [])
    selected = {name: check for name, check in checks.items() if name not in excluded}
    outcomes: dict[str, str] = {}

    def respond() -> None:
        report = "".join(
            f"[-]{name} failed: {outcomes[name]}\n"
            if outcomes[name]
            else f"[+]{name} ok\n"
            for name in selected
        )
        if any(outcomes.values()):
            # Like etcd, add an extra newline after the report.
            call.respond(503, NO_SNIFF, f"{report}\n".encode())
        else:
            details = report if "verbose" in call.query else ""
            call.respond(200, NO_SNIFF, f"{details}ok\n".encode())

    def on_result(name: str, reason: str) -> None:
        outcomes[name] = reason
        if len(outcomes) == len(selected):
            respond()

    if not selected:
        respond()
    for name, check in selected.items():
        check(replica, partial(on_result, name))
