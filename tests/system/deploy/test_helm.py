"""Helm installs, upgrades and rolls back the chart on an API server without nodes."""

from __future__ import annotations

import pytest

from tests.support.chart import CHART, HELM, needs_helm
from tests.support.kubernetes import needs_apiserver, start_apiserver
from tests.support.process import LoggingProcess, wait_for
from tests.support.server import start_server

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.usefixtures("long_only"),
    needs_helm,
    needs_apiserver,
]

CORE = "/api/v1/namespaces/default"
JOBS = "/apis/batch/v1/namespaces/default/jobs"
STATEFUL_SET = "/apis/apps/v1/namespaces/default/statefulsets/revstore"
TIME = "2020-01-01T00:00:00Z"


def job_status(succeeds):
    if succeeds:
        conditions = ("SuccessCriteriaMet", "Complete")
        status = {"succeeded": 1, "completionTime": TIME}
    else:
        conditions = ("FailureTarget", "Failed")
        status = {"failed": 1}
    status["conditions"] = [{"type": name, "status": "True"} for name in conditions]
    return status | {"startTime": TIME}


class Helm:
    """Runs helm, and ends its jobs in place of the controller."""

    def __init__(self, api, path):
        self.api = api
        self.path = path
        self.jobs = []
        """The last command's jobs, each with the ``sizes`` that it saw."""

    def sizes(self):
        """Return the lengths of the roster and the deployed list, and the replicas."""
        lengths = []
        for name in ("roster", "deployed"):
            config_map = self.api.call("GET", f"{CORE}/configmaps/revstore-{name}")
            (members,) = config_map["data"].values()
            lengths.append(members.count("="))
        return *lengths, self.api.call("GET", STATEFUL_SET)["spec"]["replicas"]

    def run(self, verb, *arguments, error=""):
        """With ``error``, the jobs fail, and helm must fail with that text."""
        self.jobs = []
        command = [HELM, verb, "revstore", *map(str, arguments)]
        command.append(f"--kubeconfig={self.api.kubeconfig}")

        def is_done():
            for job in self.api.call("GET", JOBS)["items"]:
                if not job["status"]:
                    name = job["metadata"]["name"]
                    self.jobs.append((name.removeprefix("revstore-"), self.sizes()))
                    job["status"] = job_status(succeeds=not error)
                    self.api.call("PUT", f"{JOBS}/{name}/status", job)
            return helm.returncode is not None

        env = {"HOME": str(self.path)}
        with LoggingProcess(command, self.path / "helm.log", env) as helm:
            helm.spawn()
            wait_for(is_done, f"helm {verb}", 60, poll_s=0.3)
            assert bool(helm.returncode) == bool(error), helm.run_log_text
            assert error in helm.run_log_text


@pytest.fixture
def helm(tmp_path):
    with (
        start_server("lmdb", tmp_path / "store") as store,
        start_apiserver(tmp_path / "api", [store.url]) as api,
    ):
        yield Helm(api, tmp_path)


def test_no_member_is_forgotten(helm):
    """The deployed list shrinks only after a job has removed the surplus members."""
    helm.run("install", CHART)
    assert helm.sizes() == (3, 3, 3)
    helm.run("upgrade", CHART, "--set=replicas=5")
    assert helm.jobs == [("scale-down", (5, 3, 3)), ("recheck", (5, 5, 5))]
    for _ in range(2):
        helm.run("upgrade", CHART, "--set=replicas=1", error="pre-upgrade")
        assert helm.sizes() == (1, 5, 5)
    helm.run("rollback", 2)
    assert helm.sizes() == (5, 5, 5)
    helm.run("rollback", 1)
    assert helm.jobs == [("scale-down", (3, 5, 5)), ("recheck", (3, 3, 3))]

    helm.run("uninstall")
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
    }
    claim = {"metadata": {"name": "data-revstore-2"}, "spec": spec}
    helm.api.call("POST", f"{CORE}/persistentvolumeclaims", claim, 201)
    helm.run("install", CHART, "--set=replicas=1", error="install with replicas=3")
    helm.run("install", CHART)


def test_fixed_values(helm):
    """An upgrade that the members could not follow is refused before its hooks."""
    helm.run("install", CHART, "--set=tls.enabled=true,auth.rootSecret=a")
    assert helm.jobs == [("auth", (3, 3, 3))]
    for values in ("replicas=1", "tls.enabled=true,postgres.url=host=127.0.0.1"):
        helm.run("upgrade", CHART, f"--set={values}", error="cannot change")
        assert helm.sizes() == (3, 3, 3)
    helm.run("upgrade", CHART, "--reuse-values", "--set=backend=rocksdb")
