"""Runs Helm on an API server that has neither controllers nor nodes."""

from __future__ import annotations

from tests.support.chart import HELM
from tests.support.process import LoggingProcess, wait_for

TIME = "2020-01-01T00:00:00Z"
GROUPS = {
    "deployments": "apis/apps",
    "jobs": "apis/batch",
    "networkpolicies": "apis/networking.k8s.io",
    "statefulsets": "apis/apps",
}


class Helm:
    """Runs helm for the release ``revstore``, and stands in for the controllers."""

    def __init__(self, api, path, namespace):
        self.api = api
        self.path = path
        self.namespace = namespace
        self.kubelet = None
        """A ``Release`` that runs the pods and jobs. Without one, jobs end at once."""
        self.jobs = []
        """The last command's jobs, each with the ``sizes`` that it saw."""
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}}, 201)
        self.create("serviceaccounts", "default")

    def url(self, resource):
        group = GROUPS.get(resource.partition("/")[0], "api")
        return f"/{group}/v1/namespaces/{self.namespace}/{resource}"

    def get(self, resource):
        return self.api.call("GET", self.url(resource))

    def create(self, kind, name, **fields):
        body = {"metadata": {"name": name}, **fields}
        return self.api.call("POST", self.url(kind), body, 201)

    def create_claim(self, name, mode="ReadWriteOnce"):
        spec = {"accessModes": [mode], "resources": {"requests": {"storage": "1Gi"}}}
        self.create("persistentvolumeclaims", name, spec=spec)

    def sizes(self):
        """Return the lengths of the roster and the deployed list, and the replicas."""
        lengths = []
        for name in ("roster", "deployed"):
            (members,) = self.get(f"configmaps/revstore-{name}")["data"].values()
            lengths.append(members.count("="))
        return *lengths, self.get("statefulsets/revstore")["spec"]["replicas"]

    def run(self, verb, *arguments, error="", jobs_succeed=True, chooses=True):
        """Return helm's output. With ``error``, helm must fail with that text.

        With ``chooses``, an installation or an upgrade asks for the network policy.
        """
        self.jobs = []
        command = [HELM, verb, "revstore", *map(str, arguments)]
        if chooses and verb in ("install", "upgrade"):
            command.append("--set=networkPolicy.enabled=true")
        command.append(f"--kubeconfig={self.api.kubeconfig}")
        command.append(f"--namespace={self.namespace}")

        def is_done():
            has_exited = helm.returncode is not None
            for job in self.get("jobs")["items"]:
                if not job["status"]:
                    self._finish(job, jobs_succeed)
            return has_exited

        env = {"HOME": str(self.path)}
        with LoggingProcess(command, self.path / "helm.log", env) as helm:
            helm.spawn()
            wait_for(is_done, f"helm {verb}", 240, poll_s=0.2)
        assert bool(helm.returncode) == bool(error), helm.run_log_text
        assert error in helm.run_log_text
        if self.kubelet:
            self._update_pods()
        return helm.run_log_text

    def _finish(self, job, succeeds):
        name = job["metadata"]["name"]
        self.jobs.append((name.removeprefix("revstore-"), self.sizes()))
        if self.kubelet:
            self._update_pods()
            succeeds = self.kubelet.run_job(job).returncode == 0 and succeeds
        job["status"] = _job_status(succeeds)
        self.api.call("PUT", self.url(f"jobs/{name}/status"), job)

    def _update_pods(self):
        config_maps = self.get("configmaps")["items"]
        self.kubelet.publish(item | {"kind": "ConfigMap"} for item in config_maps)
        self.kubelet.scale(self.get("statefulsets/revstore"))


def _job_status(succeeds):
    if succeeds:
        conditions = ("SuccessCriteriaMet", "Complete")
        status = {"succeeded": 1, "completionTime": TIME}
    else:
        conditions = ("FailureTarget", "Failed")
        status = {"failed": 1}
    status["conditions"] = [{"type": name, "status": "True"} for name in conditions]
    return status | {"startTime": TIME}
