"""Health probes and their access rules."""

from __future__ import annotations

import json
from collections.abc import Mapping

import pytest

from revstore import errors
from revstore.interfaces.transport import HttpBody
from revstore.proto import rpc_pb2
from revstore_features.metrics.probes import add_probes
from revstore_member.api.http import HttpRoutes
from revstore_member.api.http_version import add_version
from tests.support.members.fake import FakeMember


class Endpoints:
    """A member's HTTP endpoints."""

    def __init__(self, *hosts: str) -> None:
        self.member = FakeMember()
        self.routes = HttpRoutes(hosts or ("*",))
        add_probes(self.routes, self.member.replica)
        add_version(self.routes, self.member.replica)

    def get(
        self, target: str, method: str = "GET", host: str = "a", *, secure: bool = False
    ) -> tuple[int, str]:
        """Return the response status and body."""
        responses: list[tuple[int, str]] = []

        def respond(
            status: int, headers: Mapping[str, str], body: bytes | HttpBody
        ) -> None:
            assert isinstance(body, bytes)
            responses.append((status, body.decode()))

        headers = {"host": host}
        self.routes.serve(method, target, headers, b"", respond, secure=secure)
        self.member.run()
        (result,) = responses
        return result


def health(reason: str) -> tuple[int, str]:
    """Return the expected /health response."""
    if reason:
        return 503, f'{{"health":"false","reason":"{reason}"}}\n'
    return 200, '{"health":"true","reason":""}'


def test_health() -> None:
    """A member is healthy if it has a leader, has no alarms and can serve reads."""
    http = Endpoints()
    assert http.get("/health") == health("")
    http.member.read_error = errors.TIMEOUT
    assert http.get("/health") == health(f"RANGE ERROR:{errors.TIMEOUT.message}")
    assert http.get("/health?serializable=true") == health("")
    http.member.leader = 0
    assert http.get("/health") == health("RAFT NO LEADER")
    assert http.get("/health?serializable=true") == health("")
    http.member.stopped = True
    assert http.get("/health?serializable=true")[0] == 503
    assert http.get("/health", method="POST") == (405, "Method Not Allowed\n")


def test_alarms() -> None:
    """An alarm makes a member unhealthy, unless it is excluded."""
    http = Endpoints()
    for alarm in (rpc_pb2.NOSPACE, rpc_pb2.CORRUPT):
        http.member.rpc("Maintenance/Alarm", action="ACTIVATE", memberID=1, alarm=alarm)
    assert http.get("/health") == health("ALARM NOSPACE")
    assert http.get("/health?exclude=NOSPACE") == health("ALARM CORRUPT")
    assert http.get("/health?exclude=NOSPACE&exclude=CORRUPT") == health("")
    status, text = http.get("/readyz")
    assert status == 503
    assert "[-]data_corruption failed: alarm activated: CORRUPT\n" in text
    assert http.get("/readyz?exclude=data_corruption") == (200, "ok\n")
    assert http.get("/livez") == (200, "ok\n")


def test_learner_is_alive_and_healthy_but_not_ready() -> None:
    """Only /readyz takes a learner out of service."""
    http = Endpoints()
    http.member.is_learner = True
    assert http.get("/health") == health("")
    assert http.get("/livez?verbose") == (200, "[+]serializable_read ok\nok\n")
    assert "[-]non_learner failed: not supported for learner" in http.get("/readyz")[1]
    assert http.get("/readyz/linearizable_read") == (200, "ok\n")


def test_debug_vars() -> None:
    """/debug/vars reports the consensus state, as in etcd."""
    status, text = Endpoints().get("/debug/vars")
    state = json.loads(text)["raft.status"]
    assert (status, state["raftState"]) == (200, "StateLeader")
    assert state["id"] == state["lead"]


def test_version() -> None:
    """/version reports the server, cluster and storage versions."""
    status, text = Endpoints().get("/version")
    assert status == 200
    assert set(json.loads(text)) == {"etcdserver", "etcdcluster", "storage"}


@pytest.mark.parametrize(
    ("host", "secure", "status"),
    [
        ("db.example:2379", False, 200),
        ("db.example", False, 200),
        ("evil.example", False, 421),
        ("", False, 421),
        ("[::1", False, 421),
        ("evil.example", True, 200),
    ],
)
def test_host_whitelist(host: str, secure: bool, status: int) -> None:
    """Without TLS, the host must be whitelisted to prevent DNS rebinding."""
    http = Endpoints("db.example", "127.0.0.1")
    assert http.get("/version", host=host, secure=secure)[0] == status
